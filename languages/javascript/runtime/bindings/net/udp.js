// UDP on wasi:sockets, for `node:dgram` and for DNS queries. WASI has no multicast or broadcast.
import { currentFrame, setFrame } from '../../context.js';
import { asBytes } from '../../engine.js';
import { Errno, UV, rejects, statusOf } from '../../errors.js';
import { host } from '../../host.js';
import { Watcher, checkpoint, defer } from '../../loop.js';
import { concatBytes } from '../../text.js';
import { describeSocketAddress, network, toSocketAddress } from './addresses.js';
import { Request } from './stream.js';
import { finish } from './tcp.js';

const RECEIVES_MAX = 32;
const UNSUPPORTED =
  `addMembership addSourceSpecificMembership bufferSize dropMembership dropSourceSpecificMembership open
  setBroadcast setMulticastInterface setMulticastLoopback setMulticastTTL setTTL`.split(/\s+/);

export default function udpWrap({ require }) {
  class UDP {
    #socket;
    #streams = [];
    #watcher;
    #isReceiving = false;
    #isReferenced = true;

    bind(address, port) {
      return statusOf(() => {
        const local = toSocketAddress(address, port);
        this.#socket ??= host('wasi:sockets/udp-create-socket').createUdpSocket(local.tag);
        this.#socket.startBind(network(), local);
        finish(this.#socket, 'finishBind');
        this.#openStreams();
      });
    }

    connect(address, port) {
      return statusOf(() => this.#openStreams(toSocketAddress(address, port)));
    }

    disconnect() {
      return statusOf(() => this.#openStreams());
    }

    #openStreams(remote) {
      this.#closeStreams();
      this.#streams = this.#socket.stream(remote);
      this.#watcher = new Watcher(this.#streams[0].subscribe(), () => this.#receive());
      this.#watcher.setReferenced(this.#isReferenced);
      if (this.#isReceiving) this.#watcher.start();
    }

    #closeStreams() {
      this.#watcher?.close();
      for (const stream of this.#streams.splice(0)) stream[Symbol.dispose]();
    }

    #receive() {
      const frame = currentFrame;
      let datagrams = [];
      const status = statusOf(() => (datagrams = this.#streams[0].receive(RECEIVES_MAX)));
      if (status !== 0) this.onmessage(status, this);
      for (const { data, remoteAddress } of datagrams) {
        if (!this.#isReceiving) return;
        this.onmessage(
          data.length,
          this,
          require('buffer').Buffer.from(data.buffer),
          describeSocketAddress(remoteAddress),
        );
        setFrame(frame);
        checkpoint();
      }
    }

    /** Returns one more than the length, which tells the library that the datagram has been sent. */
    send(_request, chunks, _count, port, address) {
      const data = concatBytes(chunks.map(asBytes));
      const status = statusOf(() => {
        const remoteAddress = address === undefined ? undefined : toSocketAddress(address, port);
        const [, output] = this.#streams;
        if (output.checkSend() === 0n || output.send([{ data, remoteAddress }]) === 0n) throw new Errno('ENOBUFS');
      });
      return status || data.length + 1;
    }

    recvStart() {
      this.#isReceiving = true;
      this.#watcher.start();
      return 0;
    }

    recvStop() {
      this.#isReceiving = false;
      this.#watcher?.stop();
      return 0;
    }

    close(callback) {
      this.recvStop();
      this.#closeStreams();
      this.#socket?.[Symbol.dispose]();
      if (callback) defer(callback);
    }

    getsockname(target) {
      return this.#describe(target, 'localAddress');
    }

    getpeername(target) {
      return this.#describe(target, 'remoteAddress');
    }

    #describe(target, method) {
      if (!this.#socket) return UV.EBADF;
      return statusOf(() => Object.assign(target, describeSocketAddress(this.#socket[method]())));
    }

    ref() {
      this.#isReferenced = true;
      this.#watcher?.setReferenced(true);
    }

    unref() {
      this.#isReferenced = false;
      this.#watcher?.setReferenced(false);
    }
  }

  const { bind, connect, send } = UDP.prototype;
  const zero = () => 0;
  Object.assign(UDP.prototype, { bind6: bind, connect6: connect, send6: send });
  Object.assign(UDP.prototype, { getAsyncId: zero, getSendQueueCount: zero, getSendQueueSize: zero });
  for (const name of UNSUPPORTED) UDP.prototype[name] = rejects(`node:dgram (${name})`);
  return { SendWrap: Request, UDP };
}
