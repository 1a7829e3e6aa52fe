// `dns.lookup`, which asks the host, and the `resolve` functions, which query the pod's name servers.
import { UV, errnoOf, rejects, statusOf } from '../../errors.js';
import { host } from '../../host.js';
import { Watcher, defer } from '../../loop.js';
import { domainToASCII } from '../url.js';
import { formatIp, network, parseIp } from './addresses.js';
import { defineChannel } from './dns-channel.js';
import { Request } from './stream.js';

export default function caresWrap({ binding, require }) {
  const { DNS_ORDER_IPV4_FIRST, DNS_ORDER_IPV6_FIRST } = binding;
  return {
    ChannelWrap: defineChannel(require),
    GetAddrInfoReqWrap: Request,
    GetNameInfoReqWrap: Request,
    QueryReqWrap: Request,
    getnameinfo: rejects('dns.lookupService'),
    canonicalizeIP: (text) => parseIp(text) && formatIp(parseIp(text)),
    convertIpv6StringToBuffer: (text) =>
      require('buffer')
        .Buffer.from(Uint16Array.from(parseIp(text).val).buffer)
        .swap16(),

    getaddrinfo(request, name, family, _hints, order) {
      const first = { [DNS_ORDER_IPV4_FIRST]: 'ipv4', [DNS_ORDER_IPV6_FIRST]: 'ipv6' }[order];
      lookUp(domainToASCII(name) || name, (status, found) => {
        const addresses = found.filter(({ tag }) => family === 0 || tag === `ipv${family}`);
        addresses.sort((left, right) => (right.tag === first) - (left.tag === first));
        if (status !== 0 || addresses.length === 0) request.oncomplete(status || UV.EAI_NONAME, null);
        else request.oncomplete(0, addresses.map(formatIp));
      });
      return 0;
    },
  };
}

function lookUp(name, callback) {
  let stream;
  try {
    stream = host('wasi:sockets/ip-name-lookup').resolveAddresses(network(), name);
  } catch (error) {
    const errno = errnoOf(error);
    return defer(() => callback(errno === UV.EINVAL ? UV.EAI_NONAME : errno, []));
  }

  const addresses = [];
  const watcher = new Watcher(stream.subscribe(), () => {
    const status = statusOf(() => {
      for (let address; (address = stream.resolveNextAddress());) addresses.push(address);
    });
    if (status === UV.EAGAIN) return;
    watcher.close();
    stream[Symbol.dispose]();
    callback(status, addresses);
  });
  watcher.start();
}
