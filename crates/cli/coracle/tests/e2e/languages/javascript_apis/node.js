// A check for each module of Node.js. The scripts in checks/ test the behavior of those that work.
import { builtinModules } from 'node:module';

/** A use of each module that is not supported. It must throw an error that says so. */
const UNSUPPORTED = {
  child_process: (module) => module.execFileSync('node'),
  cluster: (module) => module.fork(module.setupPrimary({ exec: 'a.js' })),
  domain: (module) => module.create(),
  ffi: (module) => module.dlopen('a.so'),
  http2: (module) => module.getPackedSettings({ enablePush: false }),
  inspector: (module) => module.open(),
  repl: (module) => module.start(),
  test: (module) => module.test('a'),
  trace_events: (module) => module.createTracing({ categories: ['node'] }).enable(),
  wasi: (module) => new module.WASI({ version: 'preview1' }),
  worker_threads: (module) => new module.Worker('', { eval: true }),
};

function check(name) {
  try {
    const module = process.getBuiltinModule(`node:${name}`);
    UNSUPPORTED[name]?.(module);
    return true;
  } catch (error) {
    // A vague error counts as support, which then contradicts the reference.
    return name in UNSUPPORTED && !/not supported|not available|unavailable/i.test(error.message);
  }
}

const names = builtinModules.map((name) => name.replace('node:', '')).filter((name) => /^(?!_|sys$|sea$)\w+$/.test(name));
export default Object.fromEntries(names.map((name) => [`node:${name}`, () => check(name)]));
