// TLS over another stream. The host's session converts between records and data, and does no I/O.
//
// The host verifies the peer's chain during the handshake. The library then checks the server's name.
import { UV, codedError, rejects } from '../../errors.js';
import { HostError } from '../../host.js';
import { checkpoint, defer, now } from '../../loop.js';
import { concatBytes, decodeUtf8Bytes } from '../../text.js';
import { PENDING, Stream } from '../net/stream.js';
import { describeCertificate, tlsError } from './certificate.js';

/** The most that the host accepts at once. */
const CHUNK_BYTES = 65536;
const UNSUPPORTED = {
  enableALPNCb: 'ALPNCallback',
  enableCertCb: 'SNICallback',
  enableKeylogCallback: 'keylog',
  enablePskCallback: 'pskCallback',
  enableTrace: 'enableTrace',
  exportKeyingMaterial: 'exportKeyingMaterial',
  getFinished: 'getFinished',
  getPeerFinished: 'getPeerFinished',
  getPeerX509Certificate: 'getPeerX509Certificate',
  getX509Certificate: 'getX509Certificate',
  getCertificate: 'getCertificate',
  renegotiate: 'renegotiate',
  setMaxSendFragment: 'setMaxSendFragment',
  requestOCSP: 'requestOCSP',
  setKeyCert: 'setKeyCert',
};

export default function tlsWrap({ require }) {
  class TLSWrap extends Stream {
    #transport;
    #context;
    #isServer;
    #verification = 'none';
    #protocols = [];
    #serverName;
    #session;
    /** The outcome of the handshake, once it is complete. */
    #negotiated;
    #isDestroyed = false;
    #hasEnded = false;
    /** Operations that wait for the handshake. */
    #waiting = [];

    constructor(transport, context, isServer) {
      super();
      this.#transport = transport;
      this.#context = context;
      this.#isServer = isServer;
      transport.listener = (input) => this.receive(input);
    }

    setVerifyMode(requestsCertificate, rejectsUnauthorized) {
      if (requestsCertificate && rejectsUnauthorized) this.#verification = 'chain';
      else if (requestsCertificate && this.#isServer) this.#verification = 'optional';
    }

    /** Each name in the list follows its length. */
    setALPNProtocols(list) {
      this.#protocols = [];
      for (let at = 0; at < list.length; at += list[at] + 1)
        this.#protocols.push(decodeUtf8Bytes(list.subarray(at + 1, at + 1 + list[at])));
    }

    setServername(name) {
      this.#serverName = name;
    }

    start() {
      this.#process(() => {});
    }

    #open() {
      // A client needs a name. The host does not send an address, and does not check either.
      const name = this.#isServer ? undefined : this.#serverName || '0.0.0.0';
      return (this.#session ??= this.#context
        .configure(this.#isServer, this.#verification, this.#protocols)
        .start(name));
    }

    /** Takes records, or an error number, from the transport. */
    receive(input) {
      if (typeof input === 'number') return this.#emitEnd(input);
      for (let offset = 0; offset < input.length && !this.#isDestroyed; offset += CHUNK_BYTES) {
        this.#process((session) => session.receive(input.subarray(offset, offset + CHUNK_BYTES)));
      }
    }

    /** Passes input to the session with `feed`, and handles its output. */
    #process(feed) {
      let output;
      try {
        feed(this.#open());
        output = this.#session.process();
      } catch (error) {
        if (!(error instanceof HostError)) throw error;
        this.#sendAlert();
        this.destroySSL();
        this.onerror(tlsError(error.payload));
        return;
      }

      this.#transmit(output.ciphertext);
      if (!output.isHandshaking && !this.#negotiated) this.#finishHandshake();
      if (output.plaintext.length > 0 && !this.#isDestroyed) this.emitRead(output.plaintext);
      if (output.isClosed) this.#emitEnd(UV.EOF);
    }

    #sendAlert() {
      try {
        if (this.#session) this.#transmit(this.#session.process().ciphertext);
      } catch (error) {
        if (!(error instanceof HostError)) throw error;
      }
    }

    /** If this fails, reading or the next write fails too. */
    #transmit(records) {
      if (records.length > 0) this.#transport.send(records, () => {});
    }

    #finishHandshake() {
      this.#negotiated = this.#session.negotiated();
      if (this.#isServer) this.onhandshakestart(now());
      // The library destroys the connection here if the server has the wrong name. Nothing may be sent before that.
      this.onhandshakedone();
      for (const operation of this.#waiting.splice(0)) operation();
      checkpoint();
    }

    #emitEnd(status) {
      if (this.#hasEnded || this.#isDestroyed) return;
      this.#hasEnded = true;
      this.emitRead(status);
    }

    send(bytes, callback) {
      if (this.#isDestroyed || this.#owner()?.destroyed) return UV.ECANCELED;
      if (!this.#negotiated) return this.#postpone(() => this.send(bytes, callback), callback, PENDING);

      const records = [];
      try {
        for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) {
          this.#session.send(bytes.subarray(offset, offset + CHUNK_BYTES));
          records.push(this.#session.process().ciphertext);
        }
      } catch (error) {
        if (!(error instanceof HostError)) throw error;
        return UV.EPROTO;
      }
      return this.#transport.send(concatBytes(records), callback);
    }

    end(callback) {
      if (this.#isDestroyed) return UV.ENOTCONN;
      if (!this.#negotiated) return this.#postpone(() => this.end(callback), callback, 0);
      this.#process((session) => session.close());
      return this.#transport.end(callback);
    }

    /** `operation` calls `callback` itself if it returns `pending`. */
    #postpone(operation, callback, pending) {
      this.#waiting.push(() => {
        const status = operation();
        if (status !== pending) callback(status);
      });
      return pending;
    }

    #owner() {
      return this[require('internal/async_hooks').symbols.owner_symbol];
    }

    destroySSL() {
      this.#isDestroyed = true;
      this.#session?.[Symbol.dispose]();
      this.#session = undefined;
      for (const operation of this.#waiting.splice(0)) defer(operation);
    }

    readStart() {
      return this.#transport.readStart();
    }

    readStop() {
      return this.#transport.readStop();
    }

    asyncReset() {
      this.#transport.asyncReset?.();
    }

    getProviderType() {
      return 0;
    }

    get writeQueueSize() {
      return this.#transport.writeQueueSize ?? 0;
    }

    verifyError() {
      if (this.#verification !== 'none' && this.hasPeerCertificate()) return null;
      return codedError(Error, 'UNABLE_TO_GET_ISSUER_CERT', 'the peer has no verified certificate');
    }

    hasPeerCertificate() {
      return this.#negotiated?.chain.length > 0;
    }

    getPeerCertificate(isDetailed) {
      const chain = this.#negotiated?.chain.slice(0, isDetailed ? undefined : 1) ?? [];
      const described = chain.map((certificate) => describeCertificate(certificate, require));
      for (let index = 1; index < described.length; index++) described[index - 1].issuerCertificate = described[index];
      return described[0];
    }

    getALPNNegotiatedProtocol() {
      return this.#negotiated?.protocol ?? false;
    }

    getCipher() {
      const name = this.#negotiated?.cipherSuite;
      return name && { name, standardName: name, version: this.getProtocol() };
    }

    getProtocol() {
      return this.#negotiated?.isTls13 === false ? 'TLSv1.2' : 'TLSv1.3';
    }

    getServername() {
      return this.#serverName ?? false;
    }
  }

  // Sessions are not resumed, and the transport keeps writes in order.
  const noop = () => {};
  const isSessionReused = () => false;
  Object.assign(TLSWrap.prototype, {
    enableSessionCallbacks: noop,
    getSession: noop,
    getTLSTicket: noop,
    setSession: noop,
  });
  Object.assign(TLSWrap.prototype, {
    getEphemeralKeyInfo: () => ({}),
    isSessionReused,
    writesIssuedByPrevListenerDone: noop,
  });
  for (const [name, feature] of Object.entries(UNSUPPORTED)) TLSWrap.prototype[name] = rejects(`node:tls (${feature})`);
  return { TLSWrap, wrap: (transport, context, isServer) => new TLSWrap(transport, context, isServer) };
}
