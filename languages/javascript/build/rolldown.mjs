// What the scripts that run Rolldown on a project have in common.
import { build } from 'rolldown';

/** Whether a specifier names a WIT interface, such as `wasi:keyvalue/store`. */
export const isInterface = (id) => /^[a-z][a-z\d-]*:[a-z][a-z\d-]*\/[a-z]/.test(id);

/** Writes the output, or prints the errors and exits. */
export async function buildOrExit(options) {
  try {
    return await build({
      platform: 'node',
      checks: { pluginTimings: false, toleratedTransform: false },
      onLog: (level, log, print) => print(log.code === 'UNRESOLVED_IMPORT' ? 'error' : level, log),
      ...options,
    });
  } catch (error) {
    console.error(error.message);
    process.exit(1);
  }
}
