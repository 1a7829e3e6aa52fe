// The part of `dns.Resolver` that c-ares implements in Node.js. The package dns-packet encodes the messages.
import { rejects } from '../../errors.js';
import { domainToASCII } from '../url.js';
import { parseIp } from './addresses.js';

const DNS_PORT = 53;
const DEFAULT_TIMEOUT_MS = 2000;
const RESPONSE_CODES = { FORMERR: 'EFORMERR', NOTIMP: 'ENOTIMP', NXDOMAIN: 'ENOTFOUND', REFUSED: 'EREFUSED' };

const same = (data) => data;
/** Converts the data of each type of record to the form that Node.js documents. */
const RECORDS = {
  A: same,
  Aaaa: same,
  Caa: ({ flags, tag, value }) => ({ critical: flags, [tag]: value }),
  Cname: same,
  Mx: ({ exchange, preference }) => ({ exchange, priority: preference }),
  Naptr: ({ services, ...data }) => ({ ...data, service: services }),
  Ns: same,
  Ptr: same,
  Soa: ({ mname, rname, minimum, ...data }) => ({ nsname: mname, hostmaster: rname, ...data, minttl: minimum }),
  Srv: ({ target, ...data }) => ({ name: target, ...data }),
  Txt: (chunks) => chunks.map(String),
};

export function defineChannel(require) {
  class ChannelWrap {
    #servers;
    #queries = new Set();

    constructor(timeout, tries) {
      this.timeout = timeout > 0 ? timeout : DEFAULT_TIMEOUT_MS;
      this.tries = tries;
    }

    getServers() {
      const configured = () =>
        require('fs')
          .readFileSync('/etc/resolv.conf', 'utf8')
          .matchAll(/^nameserver\s+(\S+)/gm);
      return (this.#servers ??= Array.from(configured(), ([, address]) => [address, DNS_PORT])).map((server) => [
        ...server,
      ]);
    }

    setServers(servers) {
      this.#servers = servers.map(([, address, port]) => [address, port]);
      return 0;
    }

    cancel() {
      for (const query of this.#queries) query.abort();
    }

    getHostByAddr(request, address) {
      const ip = parseIp(address);
      const nibbles = () => [...ip.val.map((group) => group.toString(16).padStart(4, '0')).join('')];
      const labels = !ip ? [] : ip.tag === 'ipv4' ? ['arpa', 'in-addr', ...ip.val] : ['arpa', 'ip6', ...nibbles()];
      return this.query('Ptr', request, labels.reverse().join('.'));
    }

    query(kind, request, name) {
      const type = kind.toUpperCase();
      const controller = new AbortController();
      this.#queries.add(controller);
      this.#ask({ type, name: domainToASCII(name) || name }, controller.signal).then(({ code, answers }) => {
        this.#queries.delete(controller);
        const records = answers?.filter((answer) => answer.type === type) ?? [];
        const values = records.map(({ data }) => RECORDS[kind](data));
        const result = [0, kind === 'Soa' ? values[0] : values, records.map(({ ttl }) => ttl)];
        process.nextTick(() => request.oncomplete(...(records.length > 0 ? result : [code ?? 'ENODATA'])));
      });
      return 0;
    }

    /** Resolves to the `answers`, or to the `code` of an error. */
    async #ask(question, canceled) {
      const packet = require('internal/deps/dns-packet');
      const query = { id: require('crypto').randomInt(65536), flags: packet.RECURSION_DESIRED, questions: [question] };
      let code = 'ECONNREFUSED';
      for (let attempt = 0; attempt < this.tries; attempt++) {
        for (const [address, port] of this.getServers()) {
          try {
            const signal = AbortSignal.any([canceled, AbortSignal.timeout(this.timeout)]);
            let response = await askOverUdp(require, query, address, port, signal);
            if (response.flag_tc) response = await askOverTcp(require, query, address, port, signal);
            if (response.rcode === 'NOERROR') return response;
            code = RESPONSE_CODES[response.rcode] ?? 'ESERVFAIL';
            if (code === 'ENOTFOUND') return { code };
          } catch (error) {
            if (canceled.aborted) return { code: 'ECANCELLED' };
            code = error.name === 'AbortError' ? 'ETIMEOUT' : error.syscall ? 'ECONNREFUSED' : 'EBADRESP';
          }
        }
      }
      return { code };
    }
  }

  for (const kind of Object.keys(RECORDS)) {
    ChannelWrap.prototype[`query${kind}`] = function (request, name) {
      return this.query(kind, request, name);
    };
  }
  const queryAny = rejects('dns.resolveAny');
  const queryTlsa = rejects('dns.resolveTlsa');
  Object.assign(ChannelWrap.prototype, { queryAny, queryTlsa, setLocalAddress: rejects('Resolver.setLocalAddress') });
  return ChannelWrap;
}

async function askOverUdp(require, query, address, port, signal) {
  const { on, once } = require('events');
  const packet = require('internal/deps/dns-packet');
  const socket = require('dgram').createSocket(address.includes(':') ? 'udp6' : 'udp4');
  try {
    socket.connect(port, address);
    await once(socket, 'connect', { signal });
    socket.send(packet.encode(query));
    for await (const [message] of on(socket, 'message', { signal })) {
      const response = packet.decode(message);
      if (response.id === query.id) return response;
    }
  } finally {
    socket.close();
  }
}

async function askOverTcp(require, query, host, port, signal) {
  const packet = require('internal/deps/dns-packet');
  const socket = require('net').connect({ host, port, signal });
  socket.write(packet.streamEncode(query));
  const chunks = [];
  for await (const chunk of socket) {
    chunks.push(chunk);
    const response = packet.streamDecode(require('buffer').Buffer.concat(chunks));
    if (response) return response;
  }
}
