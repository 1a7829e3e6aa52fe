// TCP on wasi:sockets. No call blocks.
import { currentFrame, setFrame } from '../../context.js';
import { Errno, UV, rejects, statusOf } from '../../errors.js';
import { host } from '../../host.js';
import { Watcher, checkpoint, defer } from '../../loop.js';
import { describeSocketAddress, network, toSocketAddress } from './addresses.js';
import { SocketStreams } from './socket-streams.js';
import { PENDING, Request, Stream } from './stream.js';

/** The connections that a server accepts in one turn of the event loop. The rest wait in the host's backlog. */
const ACCEPTS_MAX = 64;
/**
 * The host terminates a process that has more than 16,384 handles. A socket needs up to six, and a response may hold a
 * file. Servers stop below the limit, so that the application can still connect.
 */
const SOCKETS_MAX = 2300;
const SOCKETS_MAX_FOR_ACCEPT = 2000;

const openSockets = new Set();

/** The sockets that keep the process running. */
export const activeSockets = () => [...openSockets].filter((socket) => socket.hasRef());

export default function tcpWrap() {
  return { TCP, TCPConnectWrap: Request };
}

class TCP extends Stream {
  fd = -1;
  open = rejects('a socket from a file descriptor');
  writeQueueSize = 0;
  #socket;
  #streams;
  /** Watches the socket while it connects or listens, and then its input. */
  #reader;
  #writer;
  #isReading = false;
  #isReferenced = true;
  #isClosed = false;
  /** The output that the host has not taken yet. An item without bytes is the end. */
  #queue = [];
  /** How much the host allows the next write to send. */
  #permit = 0;
  /** Options that wait for the socket, and the pending `connect`. */
  #configure;
  #connecting;
  #bindStatus = 0;

  bind(address, port) {
    // As in libuv, this error is reported later.
    const status = statusOf(() => this.#bind(toSocketAddress(address, port)));
    this.#bindStatus = status === UV.EADDRINUSE ? status : 0;
    return status - this.#bindStatus;
  }

  /** WASI has no dual-stack sockets, so a server on all addresses listens on those of IPv4, which every pod has. */
  bind6(address, port, flags) {
    return this.bind(address === '::' && !(flags & 1) ? '0.0.0.0' : address, port);
  }

  #create(family) {
    this.#socket ??= host('wasi:sockets/tcp-create-socket').createTcpSocket(family);
    this.#configure?.();
  }

  #bind(address) {
    this.#create(address.tag);
    this.#socket.startBind(network(), address);
    finish(this.#socket, 'finishBind');
  }

  listen(backlog) {
    if (this.#reader) return 0;
    return (
      this.#bindStatus ||
      statusOf(() => {
        if (!this.#socket) this.#bind(toSocketAddress('0.0.0.0', 0));
        this.#socket.setListenBacklogSize(Math.max(backlog, 1));
        this.#socket.startListen();
        finish(this.#socket, 'finishListen');
        this.#reader = this.#watch(this.#socket, () => this.#accept()).start();
      })
    );
  }

  /** As in libuv, a server reports no error, and closes the connections that exceed the limit. */
  #accept() {
    const frame = currentFrame;
    for (let count = 0; count < ACCEPTS_MAX && !this.#isClosed; count++) {
      const client = new TCP();
      if (statusOf(() => client.#adopt(...this.#socket.accept())) !== 0) return;
      if (openSockets.size > SOCKETS_MAX_FOR_ACCEPT) client.close();
      else this.onconnection(0, client);
      setFrame(frame);
      checkpoint();
    }
  }

  connect(request, address, port) {
    if (this.#connecting) return UV.EALREADY;
    if (openSockets.size >= SOCKETS_MAX) return UV.EMFILE;
    return (
      this.#bindStatus ||
      statusOf(() => {
        const remote = toSocketAddress(address.replace(/^0\.0\.0\.0$/, '127.0.0.1').replace(/^::$/, '::1'), port);
        this.#create(remote.tag);
        this.#socket.startConnect(network(), remote);
        this.#connecting = request;
        openSockets.add(this);
        this.#reader = new Watcher(this.#socket.subscribe(), () => this.#finishConnect()).start();
      })
    );
  }

  connect6(request, address, port) {
    return this.connect(request, address, port);
  }

  #finishConnect() {
    let streams;
    const status = statusOf(() => (streams = this.#socket.finishConnect()));
    if (status === UV.EAGAIN) return;
    const request = this.#connecting;
    this.#connecting = undefined;
    this.#reader.close();
    if (status === 0) this.#adopt(this.#socket, ...streams);
    request.oncomplete?.(status, this, request, true, true);
  }

  #adopt(socket, input, output) {
    this.#socket = socket;
    this.#streams = new SocketStreams(input, output);
    this.#reader = this.#watch(input, () => this.#receive(this.#streams.read()));
    if (this.#isReading) this.#reader.start();
  }

  #watch(resource, callback) {
    openSockets.add(this);
    const watcher = new Watcher(resource.subscribe(), callback);
    watcher.setReferenced(this.#isReferenced);
    return watcher;
  }

  readStart() {
    this.#isReading = true;
    if (this.#streams) this.#reader.start();
    return 0;
  }

  readStop() {
    this.#isReading = false;
    if (this.#streams) this.#reader.stop();
    return 0;
  }

  /** Makes later input run with the current frame, for a connection that an HTTP agent reuses. */
  asyncReset() {
    if (this.#reader) this.#reader.frame = currentFrame;
  }

  getProviderType() {
    return 0;
  }

  /** An HTTP agent closes an idle connection that has input. WASI cannot check for input without reading it. */
  hasPendingRead() {
    if (!this.#streams) return false;
    const input = this.#streams.read();
    if (input.length === 0) return false;
    defer(() => this.#isClosed || this.#receive(input));
    return true;
  }

  #receive(input) {
    if (typeof input === 'number') this.readStop();
    if (input.length !== 0) this.emitRead(input);
  }

  send(bytes, callback) {
    if (!this.#streams) return this.#isClosed ? UV.EBADF : UV.ENOTCONN;
    const item = { bytes, offset: 0, callback, frame: currentFrame };
    this.writeQueueSize += bytes.length;
    const status = this.#queue.length === 0 ? this.#write(item) : PENDING;
    if (status === PENDING) this.#enqueue(item);
    return status;
  }

  end(callback) {
    if (!this.#streams) return UV.ENOTCONN;
    this.#enqueue({ callback, frame: currentFrame });
    return 0;
  }

  #enqueue(item) {
    this.#writer ??= new Watcher(this.#streams.output.subscribe(), () => this.#flush());
    if (this.#queue.push(item) === 1) this.#writer.frame = item.frame;
    this.#writer.start();
  }

  /** A write is complete when the host can accept more. Until then, dropping the stream would lose its end. */
  #write(item) {
    for (;;) {
      const remaining = item.bytes.length - item.offset;
      if (this.#permit <= 0) this.#permit = this.#streams.checkWrite();
      if (this.#permit === 0) return PENDING;
      if (this.#permit > 0 && remaining === 0) return 0;

      const count = Math.min(remaining, this.#permit);
      const status = count < 0 ? count : this.#streams.write(item.bytes, item.offset, count);
      this.#permit = 0;
      this.writeQueueSize -= status === 0 ? count : remaining;
      if (status !== 0) return status;
      item.offset += count;
    }
  }

  #flush() {
    const [item] = this.#queue;
    const status = item.bytes ? this.#write(item) : statusOf(() => this.#socket.shutdown('send'));
    if (status === PENDING) return;
    this.#queue.shift();
    if (this.#queue.length === 0) this.#writer.stop();
    else this.#writer.frame = this.#queue[0].frame;
    item.callback(status);
  }

  close(callback) {
    if (this.#isClosed) return;
    this.#isClosed = true;
    openSockets.delete(this);
    this.#reader?.close();
    this.#writer?.close();
    this.#streams?.close();
    this.#socket?.[Symbol.dispose]();
    this.#streams = undefined;
    this.#socket = undefined;

    const request = this.#connecting;
    if (request) defer(() => request.oncomplete?.(UV.ECANCELED, this, request, false, false));
    for (const item of this.#queue.splice(0)) defer(() => item.callback(UV.ECANCELED));
    if (callback) defer(() => callback.call(this));
  }

  getsockname(target) {
    return this.#bindStatus || this.#describe(target, 'localAddress');
  }

  getpeername(target) {
    return this.#describe(target, 'remoteAddress');
  }

  #describe(target, method) {
    if (!this.#socket) return UV.EBADF;
    return statusOf(() => Object.assign(target, describeSocketAddress(this.#socket[method]())));
  }

  /** WASI has no such option. The host sends small writes without delay. */
  setNoDelay() {
    return 0;
  }

  setKeepAlive(isEnabled, seconds, intervalSeconds, count) {
    this.#configure = () => {
      this.#socket.setKeepAliveEnabled(isEnabled);
      if (isEnabled && seconds > 0) this.#socket.setKeepAliveIdleTime(seconds * 1e9);
      if (isEnabled && intervalSeconds > 0) this.#socket.setKeepAliveInterval(intervalSeconds * 1e9);
      if (isEnabled && count > 0) this.#socket.setKeepAliveCount(count);
    };
    return this.#socket ? statusOf(this.#configure) : 0;
  }

  /** The library forgets the handle even if this fails. */
  reset(callback) {
    this.close(callback);
    return UV.ENOTSUP;
  }

  setTypeOfService(value) {
    return value === 0 ? 0 : UV.ENOTSUP;
  }

  ref() {
    this.#isReferenced = true;
    this.#reader?.setReferenced(true);
  }

  unref() {
    this.#isReferenced = false;
    if (!this.#connecting) this.#reader?.setReferenced(false);
  }

  hasRef() {
    return this.#isReferenced;
  }
}

/** Completes a `bind` or a `listen`, which does not wait for the network. */
export function finish(socket, method) {
  const status = statusOf(() => socket[method]());
  if (status === 0) return;
  if (status !== UV.EAGAIN) throw new Errno(status);
  const pollable = socket.subscribe();
  pollable.block();
  pollable[Symbol.dispose]();
  socket[method]();
}
