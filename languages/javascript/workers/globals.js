// The globals of a fetch handler.
//
// Node.js's Request and Response create web streams for every body, which is slow in an interpreter. srvx has
// stand-ins that create the originals only on demand. Node.js's own functions do not accept the stand-in for a request.
import { FastResponse, NodeRequest } from 'srvx/node';
import { addEventListener, removeEventListener } from './handlers.js';

const { Request: NodejsRequest, fetch: nodejsFetch } = globalThis;

class Request extends NodejsRequest {
  constructor(input, init) {
    super(unwrap(input), withDuplex(init));
  }

  static [Symbol.hasInstance](value) {
    // biome-ignore lint/complexity/noThisInStatic: it is the subclass, if there is one
    const { prototype } = this === Request ? NodejsRequest : this;
    return Object.prototype.isPrototypeOf.call(prototype, value);
  }
}

export function installGlobals() {
  const fetch = async (input, init) => nodejsFetch(unwrap(input), withDuplex(init));
  const globals = { Request, Response: FastResponse, fetch, self: globalThis, addEventListener, removeEventListener };
  for (const [name, value] of Object.entries(globals)) {
    Object.defineProperty(globalThis, name, { value, writable: true, configurable: true });
  }
}

const unwrap = (input) => (Object.prototype.isPrototypeOf.call(NodeRequest.prototype, input) ? input._request : input);

/** Only Node.js requires this option for a streamed body. */
const withDuplex = (init) => (init?.body && !init.duplex ? { ...init, duplex: 'half' } : init);
