// The native half of Node.js: what its library gets from `internalBinding`. The reference for each binding is the file
// with its name in the `src` directory of Node.js.
//
// A factory receives the library's loaders, and the `binding` from defaults.js. It returns the members that it replaces.
import facts from 'build:facts';
import { errorMap } from '../errors.js';
import { asyncContextFrame, asyncWrap, taskQueue, timersBinding } from './async.js';
import blob from './blob.js';
import buffer from './buffer.js';
import builtins, { loaders } from './builtins.js';
import contextify from './contextify.js';
import crypto from './crypto.js';
import { defaultBinding, symbols } from './defaults.js';
import { encodingBinding, stringDecoder } from './encoding.js';
import errors from './errors.js';
import fs from './fs/binding.js';
import fsDir from './fs/directory.js';
import httpParser from './http-parser.js';
import { undiciLlhttp } from './llhttp.js';
import messaging from './messaging.js';
import moduleWrap from './module-wrap.js';
import modules, { cjsLexer } from './modules.js';
import blockList from './net/block-list.js';
import caresWrap from './net/dns.js';
import { jsStream, streamWrap } from './net/stream.js';
import tcpWrap from './net/tcp.js';
import udpWrap from './net/udp.js';
import options from './options.js';
import performance from './performance.js';
import { credentials, processMethods, signalWrap } from './process.js';
import sqlite from './sqlite.js';
import { os, v8 } from './system.js';
import tlsWrap from './tls/wrap.js';
import types from './types.js';
import url, { urlPattern } from './url.js';
import util from './util.js';
import zlib from './zlib.js';

const noop = () => {};

const FACTORIES = {
  async_context_frame: asyncContextFrame,
  async_wrap: asyncWrap,
  blob,
  block_list: blockList,
  buffer,
  builtins,
  cares_wrap: caresWrap,
  cjs_lexer: cjsLexer,
  contextify,
  credentials,
  crypto,
  encoding_binding: encodingBinding,
  errors,
  fs,
  fs_dir: fsDir,
  http_parser: httpParser,
  js_stream: jsStream,
  llhttp: undiciLlhttp,
  messaging,
  module_wrap: moduleWrap,
  modules,
  options,
  os,
  performance,
  process_methods: processMethods,
  signal_wrap: signalWrap,
  sqlite,
  stream_wrap: streamWrap,
  string_decoder: stringDecoder,
  task_queue: taskQueue,
  tcp_wrap: tcpWrap,
  timers: timersBinding,
  tls_wrap: tlsWrap,
  types,
  udp_wrap: udpWrap,
  url,
  url_pattern: urlPattern,
  util,
  v8,
  zlib,

  // In the rest, the library registers callbacks for events that cannot occur here, or asks whether a feature is on.
  config: () => ({ bits: 32, hasOpenSSL: true, hasNodeOptions: true, getDefaultLocale: () => 'en-US' }),
  diagnostics_channel: () => ({ linkNativeChannel: noop }),
  http2: () => ({ setCallbackFunctions: noop }),
  mksnapshot: () => ({ setSerializeCallback: noop, setDeserializeCallback: noop }),
  symbols: () => symbols,
  trace_events: () => ({
    getCategoryEnabledBuffer: () => new Uint8Array(1),
    getEnabledCategories: noop,
    isTraceCategoryEnabled: () => false,
    setTraceCategoryStateUpdateHandler: noop,
    trace: noop,
  }),
  tty_wrap: () => ({ isTTY: () => false }),
  uv: () => ({
    errname: (errno) => errorMap.get(errno)?.[0] ?? `Unknown system error ${errno}`,
    getErrorMap: () => new Map(facts.errors),
    getErrorMessage: (errno) => errorMap.get(errno)?.[1] ?? `Unknown system error ${errno}`,
  }),
  wasm_web_api: () => ({ setImplementation: noop }),
};

export function getInternalBinding(name) {
  const binding = defaultBinding(name);
  const members = FACTORIES[name]?.({ require: loaders.require, internalBinding: loaders.internalBinding, binding });
  return Object.defineProperties(binding, Object.getOwnPropertyDescriptors(members ?? {}));
}
