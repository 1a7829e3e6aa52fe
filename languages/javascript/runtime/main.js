// Bootstraps the library of Node.js, as its C++ code does. The top level runs during the build, and is saved in the
// snapshot. `main` runs in the container.
import facts from 'build:facts';
import { compileBuiltin, loaders } from './bindings/builtins.js';
import { privateSymbols, symbols } from './bindings/defaults.js';
import { getInternalBinding } from './bindings/index.js';
import { parseCommandLine } from './bindings/options.js';
import { exit, exitInfo, process, startProcess, writeError } from './bindings/process.js';
import { native, setCallback } from './engine.js';
import { rejects } from './errors.js';
import { installIntrinsics, startDate } from './intrinsics.js';
import { enter, isAlive, runLoop, startClock } from './loop.js';

const EXIT_ABORT = 134;
const EXIT_UNSETTLED_AWAIT = 13;
const PROMISE_PENDING = 0;
/** Modules that most programs need, and that Node.js also has in its snapshot. */
const PRELOADED = ['internal/dns/utils', 'internal/modules/esm/loader', 'stream', 'url', 'util'];

const primordials = { __proto__: null };
installIntrinsics();
for (const name of ['primordials', 'domexception', 'messageport']) {
  compileBuiltin(`internal/per_context/${name}`)(loaders.perContext, primordials, privateSymbols, symbols);
}
compileBuiltin('internal/bootstrap/realm')(process, rejects('process._linkedBinding'), getInternalBinding, primordials);
runScript('internal/bootstrap/node');
runScript('internal/bootstrap/web/exposed-wildcard');
runScript('internal/bootstrap/web/exposed-window-or-worker');
runScript('internal/bootstrap/switches/is_main_thread');
runScript('internal/bootstrap/switches/does_own_process_state');
for (const id of PRELOADED) loaders.require(id);
native.JS_RunGC();
setCallback('main', main);
setCallback('abort', abort);

function runScript(id) {
  compileBuiltin(id)(process, loaders.require, loaders.internalBinding, primordials);
}

/** No `catch` can handle the engine's error for a full heap. */
function abort() {
  native.JS_SetMemoryLimit(0);
  writeError(`FATAL ERROR: ${native.JS_GetException().message}`);
  exit(EXIT_ABORT);
}

function main() {
  startClock();
  startDate();
  enter(() => {
    startProcess();
    const { hasScript, options } = parseCommandLine();
    if (options['--version']) process._rawDebug(`v${facts.versions.node}`);
    else runScript(hasScript ? 'internal/main/run_main_module' : 'internal/main/eval_string');
  });
  do {
    runLoop();
    enter(() => process.emit('beforeExit', process.exitCode ?? 0));
  } while (isAlive());

  const entry = globalThis[privateSymbols.entry_point_promise_private_symbol];
  if (entry && native.JS_PromiseState(entry) === PROMISE_PENDING && process.exitCode === undefined) {
    process._rawDebug('Warning: Detected unsettled top-level await');
    process.exitCode = EXIT_UNSETTLED_AWAIT;
  }
  enter(() => {
    process._exiting = true;
    process.emit('exit', process.exitCode ?? 0);
  });
  exit(exitInfo[1]);
}
