// Reports uncaught exceptions.
import { library } from '../loop.js';
import { setStackFormatter } from '../stack-traces.js';
import { exit, exitInfo, process, writeError } from './process.js';

const noop = () => {};
const UNKNOWN_POSITION = {
  sourceLine: '(source not available)',
  scriptResourceName: '',
  lineNumber: 1,
  startColumn: 0,
};

export default function errors({ binding, require }) {
  const { kExceptionInFatalExceptionHandler, kGenericUserError } = binding.exitCodes;

  function fail(error, code) {
    try {
      const isObject = typeof error === 'object' && error !== null;
      writeError(isObject ? require('internal/util/inspect').inspect(error) : `Uncaught ${String(error)}`);
    } finally {
      exit(code);
    }
  }

  library.handleUncaught = (error, isFromPromise) => {
    try {
      if (process._fatalException(error, isFromPromise)) return;
    } catch (handlerError) {
      fail(handlerError, kExceptionInFatalExceptionHandler);
    }
    fail(error, exitInfo[2] ? exitInfo[1] : kGenericUserError);
  };

  return {
    triggerUncaughtException: library.handleUncaught,
    setPrepareStackTraceCallback: setStackFormatter,
    noSideEffectsToString: (value) => (Object(value) === value ? Object.prototype.toString.call(value) : String(value)),
    // `assert` needs the failed expression for its message, but the engine does not record where a call starts.
    getErrorSourcePositions: () => UNKNOWN_POSITION,
    // These only add a line of source code to the report of an uncaught exception.
    setEnhanceStackForFatalException: noop,
    setGetSourceMapErrorSource: noop,
    setMaybeCacheGeneratedSourceMap: noop,
    setSourceMapsEnabled: noop,
  };
}
