// Serves a fetch handler over HTTP.
import http from 'node:http';
import { toNodeHandler } from 'srvx/node';

/** How often a stopping server closes the connections that have become idle, in milliseconds. */
const CLOSE_INTERVAL_MS = 50;

/** `handler` returns a response or a promise for one. */
export function createServer(handler) {
  const respond = (request) => {
    try {
      const result = handler(request);
      return result instanceof Response ? result : Promise.resolve(result).then(checkResponse).catch(fail);
    } catch (error) {
      return fail(error);
    }
  };
  // The gateway closes idle connections. If this server did, it could drop a request that the gateway has just sent.
  return http.createServer({ keepAliveTimeout: 0 }, toNodeHandler(respond, { trustProxy: true }));
}

/** Resolves when all requests have been served. */
export async function closeServer(server) {
  const timer = setInterval(() => server.closeIdleConnections(), CLOSE_INTERVAL_MS);
  await new Promise((resolve) => server.close(resolve));
  clearInterval(timer);
}

function checkResponse(response) {
  if (response instanceof Response) return response;
  throw new TypeError('the fetch handler did not return a Response');
}

function fail(error) {
  console.error('failed to handle the request:', error);
  return new Response(null, { status: 500 });
}
