// Runs an application that exports a fetch handler, as on Cloudflare Workers, until the process is told to stop.
import { env } from './cloudflare-workers.js';
import { createContext, finishTasks } from './context.js';
import { startCrons } from './crons.js';
import { findHandler, reportException } from './handlers.js';
import { Server } from './server.js';
import { assets, openStore } from './setup.js';

/** The key-value store in which replicas claim the occurrences of cron triggers. */
const CRON_STORE = 'coracle-crons';

export async function run(worker, config) {
  const crons = config.crons ?? [];
  const fetch = findHandler(worker, 'fetch');
  const scheduled = findHandler(worker, 'scheduled');
  if (crons.length > 0 && !scheduled) {
    throw new TypeError('invalid application: it has cron triggers, but its default export has no scheduled method');
  }
  if (!fetch && !assets && crons.length === 0) {
    throw new TypeError('invalid application: expected a default export with a fetch method, or a fetch listener');
  }

  const server = new Server((request) => {
    if (!fetch) return assets?.fetch(request) ?? new Response(null, { status: 404 });
    return assets?.intercept(request) ?? fetch(request, env, createContext());
  });
  await server.listen(Number(process.env.PORT ?? 8080));

  // A trial pod tests a release that may never serve.
  const runsCrons = crons.length > 0 && process.env.CORACLE_APP_TRIAL !== 'true';
  const trigger = (controller) => scheduled(controller, env, createContext());
  const stopCrons = runsCrons ? startCrons(crons, openStore(CRON_STORE), trigger) : undefined;

  // Handlers are written for a runtime in which an exception affects only its own request.
  process.on('uncaughtException', reportException);

  process.once('SIGTERM', async () => {
    stopCrons?.();
    await server.close();
    await finishTasks();
    // The application's timers and connections would keep the process running.
    process.exit();
  });
}
