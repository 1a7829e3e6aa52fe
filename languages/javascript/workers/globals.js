// The globals of a fetch handler.
import { addEventListener, removeEventListener } from './handlers.js';
import { Request, fetch } from './request.js';
import { Response } from './response.js';

export function installGlobals() {
  const globals = { Request, Response, fetch, self: globalThis, addEventListener, removeEventListener };
  for (const [name, value] of Object.entries(globals)) {
    Object.defineProperty(globalThis, name, { value, writable: true, configurable: true });
  }
}
