// The module `cloudflare:workers`. Importing anything else from it fails the build.
export { waitUntil } from './context.js';

/** The variables and bindings, which setup.js adds. */
export const env = {};

export class WorkerEntrypoint {
  constructor(ctx, env) {
    this.ctx = ctx;
    this.env = env;
  }
}
