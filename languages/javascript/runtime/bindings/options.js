// Parses the command line and NODE_OPTIONS. The names, types and defaults of the options are those of Node.js.
import facts from 'build:facts';
import { UV } from '../errors.js';
import { host } from '../host.js';
import { exit, loadEnvFile, process, writeError } from './process.js';

const EXIT_INVALID_ARGUMENT = 9;
const EXIT_NOT_FOUND = 127;
/** Any command runs the interpreter, because it is the image's only module. */
const OTHER_PROGRAMS = /(^|\/)(npm|npx|pnpm|yarn|bash|sh)$/;
const { kBoolean, kInteger, kString, kStringList, kUInteger } = facts.bindings.options.types.members;

/** The options that the library implements without help from V8 or a missing binding. */
const SUPPORTED = new Set(
  `conditions deprecation disable-warning dns-result-order enable-source-maps env-file env-file-if-exists eval
  experimental-detect-module experimental-eventsource experimental-import-meta-resolve experimental-sqlite
  experimental-websocket expose-internals import input-type insecure-http-parser max-http-header-size
  network-family-autoselection network-family-autoselection-attempt-timeout pending-deprecation preserve-symlinks
  preserve-symlinks-main print require require-module throw-deprecation tls-max-v1.2 tls-max-v1.3 tls-min-v1.2
  tls-min-v1.3 trace-deprecation trace-warnings unhandled-rejections use-env-proxy version warnings`.split(/\s+/),
);
/** The heap follows the container's memory limit, so options that tune V8's have no effect. */
const HEAP_OPTIONS = /^--(max-(old|semi)-space-size(-percentage)?|optimize-for-size|gc-interval)$/;

const values = { ...facts.optionValues };
for (const name of ['--addons', '--experimental-webstorage', '--expose-internals', '--strip-types']) set(name, false);
set('--warnings', true);

/** The properties of `process` that depend on the command line. */
export const commandLine = {};

export default function options({ binding }) {
  // `process.allowedNodeEnvironmentFlags` lists these.
  function getCLIOptionsInfo() {
    const envVarSettings = binding.envSettings.kAllowedInEnvvar;
    const names = Array.from(SUPPORTED, (name) => `--${name}`);
    const entries = names.map((name) => [name, { envVarSettings, type: facts.optionTypes[name] }]);
    return { options: new Map(entries), aliases: new Map() };
  }

  return { getCLIOptionsInfo, getCLIOptionsValues: () => values, getEmbedderOptions: () => ({}) };
}

/** Returns the library's script that runs the program, or nothing for `--version`. Exits if the command is invalid. */
export function parseCommandLine() {
  const [program, ...words] = host('wasi:cli/environment').getArguments();
  if (OTHER_PROGRAMS.test(program)) {
    writeError(`${program}: command not found\nhint: use \`node FILE\`, or put the command in a Procfile`);
    exit(EXIT_NOT_FOUND);
  }
  const fromEnvironment = process.env.NODE_OPTIONS?.match(/(?:[^\s"]|"[^"]*")+/g) ?? [];
  parseOptions(fromEnvironment.map((word) => word.replaceAll('"', '')));
  const rest = parseOptions([...words]);
  Object.assign(commandLine, { argv: ['node', ...rest], execArgv: words.slice(0, words.length - rest.length) });

  for (const path of values['--env-file']) loadEnvFile(path);
  for (const path of values['--env-file-if-exists']) {
    try {
      loadEnvFile(path);
    } catch (error) {
      if (error.errno !== UV.ENOENT) throw error;
    }
  }

  if (values['--version']) return undefined;
  if (values['[has_eval_string]']) return 'internal/main/eval_string';
  if (rest.length === 0) fail('expected a script, as in `node server.js`');
  return rest[0] === '-' ? 'internal/main/eval_stdin' : 'internal/main/run_main_module';
}

/** Returns the words that follow the options. */
function parseOptions(words) {
  while (words[0]?.startsWith('-') && words[0] !== '-') {
    const [written, inline] = words.shift().split(/=(.*)/s);
    if (written === '--') break;
    const spelled = written.replaceAll('_', '-');
    if (HEAP_OPTIONS.test(spelled)) continue;

    const positive = spelled.replace(/^--no-/, '--');
    const name = facts.optionAliases[positive]?.[0] ?? positive;
    if (!SUPPORTED.has(name.slice(2))) fail(`the option ${written} is not supported in Coracle`);
    if (name === '--print' && words.length > 0 && words[0] !== '-e') words.unshift('--eval');
    if (name === '--eval') values['[has_eval_string]'] = true;

    const type = facts.optionTypes[name];
    const value = type === kBoolean ? positive === spelled : (inline ?? words.shift());
    if (value === undefined) fail(`${written} requires an argument`);
    if (type === kStringList) set(name, [...values[name], value]);
    else if (type === kInteger || type === kUInteger) set(name, Number(value));
    else set(name, type === kString ? `${value}` : value);
  }
  return words;
}

function set(name, value) {
  values[name] = value;
  if (typeof value === 'boolean') values[name.replace('--', '--no-')] = !value;
}

function fail(message) {
  writeError(`node: ${message}`);
  exit(EXIT_INVALID_ARGUMENT);
}

/** Parses the format of `.env` files. */
export function parseEnv(text) {
  const assignment =
    /^[ \t]*(?:export[ \t]+)?([^\s=#][^=\n]*?)[ \t]*=[ \t]*(?:"([^"]*)"|'([^']*)'|`([^`]*)`|([^#\n]*))/gm;
  const parsed = {};
  for (const [, name, double, single, backtick, plain] of text.replaceAll('\r', '').matchAll(assignment)) {
    parsed[name] = double?.replaceAll('\\n', '\n') ?? single ?? backtick ?? plain.trim();
  }
  return parsed;
}
