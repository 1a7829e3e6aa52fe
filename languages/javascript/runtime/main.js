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
import { bindFunctions, interfaceNames } from './host.js';
import { installIntrinsics, startDate } from './intrinsics.js';
import { enter, isAlive, runLoop, startClock } from './loop.js';

const EXIT_ABORT = 134;
const EXIT_UNSETTLED_AWAIT = 13;
const PROMISE_PENDING = 0;
/** Modules that most programs need. Loading them must not read an option or a variable that a process can set. */
const PRELOADED = `internal/dns/utils internal/fs/promises internal/fs/streams internal/modules/esm/loader
  internal/streams/fast-utf8-stream internal/util/colors internal/vm/module stream url util`.split(/\s+/);
/** The interfaces that most programs call. */
const PREBOUND = /^wasi:(cli|filesystem|io|random)\//;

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
for (const name of interfaceNames) {
  if (PREBOUND.test(name)) bindFunctions(name);
}
// These getters create the streams, which call the host only when they are used.
void [process.stdout, process.stderr];
// The original reads through `process.stdin`, which takes longer than a short program.
loaders.require('internal/process/execution').readStdin = (callback) =>
  callback(loaders.require('fs').readFileSync(0, 'utf8'));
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
    const script = parseCommandLine();
    if (script) runScript(script);
    else process._rawDebug(`v${facts.versions.node}`);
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
