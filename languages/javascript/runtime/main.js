// The exports of the interpreter. Top-level code here runs once, during the build, and is saved in the snapshot.
import { scope } from 'coracle:engine';
import './globals.js';
import '../crypto.js';
import { allocateBuffers } from './abi.js';
import { load } from './application.js';
import { BACKGROUND_MS_MAX, endRequest, hasDueTimer, setTimeout, start, supervise } from './loop.js';
import { finishBackgroundIo, serve } from './server.js';

const DONE = Promise.resolve();
let handler;
/** Why the application failed to load. */
let failure;

export const reusable = {
  async initialize() {
    allocateBuffers();
    if (!handler) await initialize();
    if (failure) throw failure;
  },
};

// The export only declares the interface. Its generated binding is replaced, in order to receive plain handles.
export const incomingHandler = { handle() {} };
scope.export_incomingHandler_0_2_10$handle = (request, responseOut) => {
  allocateBuffers();
  // Microtasks of the previous request can have started work after it ended.
  if (handler) endRequest();
  if (handler && !hasDueTimer()) return serve(handler, request, responseOut) ?? DONE;
  return (handler ? runDueTimers() : initialize()).then(() => serve(handler, request, responseOut));
};

async function initialize() {
  start();
  try {
    handler = await supervise(load(), 'top-level code', BACKGROUND_MS_MAX);
    await finishBackgroundIo();
  } catch (error) {
    console.error('failed to load the application:', error);
    failure = `failed to load the application: ${error}`.split('\n')[0];
    handler = () => {
      throw failure;
    };
  }
  endRequest();
}

function runDueTimers() {
  return supervise(new Promise((resolve) => setTimeout(resolve)), 'a timer', Infinity);
}
