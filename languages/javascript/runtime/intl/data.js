// Reads the assets of build/intl.mjs. Each is loaded once and retained, so the number of assets bounds the memory.

import { readAsset, runAsset } from '../assets.js';

const loaded = new Map();

export function loadScript(name) {
  return once(`${name}.js`, () => runAsset(`intl/${name}.js`));
}

export function loadJson(name) {
  return once(`${name}.json`, () => readJson(name));
}

/** Returns a service's data for a locale. Regional locales share unchanged objects with their parents. */
export function loadLocaleData(service, locale) {
  return once(`${service}/${locale}`, () => {
    const { parent, patch } = readJson(`${service}/${locale}`);
    return parent ? applyMergePatch(loadLocaleData(service, parent), patch ?? {}) : patch;
  });
}

function once(key, load) {
  if (!loaded.has(key)) {
    loaded.set(key, load());
  }
  return loaded.get(key);
}

function readJson(name) {
  return JSON.parse(readAsset(`intl/${name}.json`));
}

function applyMergePatch(base, patch) {
  if (typeof base !== 'object' || typeof patch !== 'object' || Array.isArray(patch)) {
    return patch;
  }

  const merged = { ...base };
  for (const [key, change] of Object.entries(patch)) {
    if (change === null) {
      delete merged[key];
    } else {
      merged[key] = applyMergePatch(base[key], change);
    }
  }
  return merged;
}
