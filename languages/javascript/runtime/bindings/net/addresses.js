// Converts between the text of IP addresses and the `ip-address` and `ip-socket-address` of wasi:sockets.
import { Errno } from '../../errors.js';
import { host } from '../../host.js';
import { loaders } from '../builtins.js';
import { domainToASCII } from '../url.js';

let instanceNetwork;

export const network = () => (instanceNetwork ??= host('wasi:sockets/instance-network').instanceNetwork());

/** Returns nothing if the text is not an address. */
export function parseIp(text) {
  const version = loaders.require('internal/net').isIP(text);
  if (version === 4) return { tag: 'ipv4', val: text.split('.').map(Number) };
  if (version === 0) return undefined;

  // The URL parser converts an embedded IPv4 address to groups.
  const halves = domainToASCII(`[${text.replace(/%.*/, '')}]`)
    .slice(1, -1)
    .split('::');
  const [head, tail = []] = halves.map((half) =>
    half ? half.split(':').map((group) => Number.parseInt(group, 16)) : [],
  );
  return { tag: 'ipv6', val: [...head, ...new Array(8 - head.length - tail.length).fill(0), ...tail] };
}

export function formatIp({ tag, val }) {
  if (tag === 'ipv4') return val.join('.');
  const text = domainToASCII(`[${val.map((group) => group.toString(16)).join(':')}]`).slice(1, -1);
  const isMapped = /^::ffff:\w+:\w+$/.test(text);
  return isMapped ? `::ffff:${[val[6] >> 8, val[6] & 255, val[7] >> 8, val[7] & 255].join('.')}` : text;
}

export function toSocketAddress(text, port) {
  const address = parseIp(text);
  if (!address) throw new Errno('EINVAL');
  return { tag: address.tag, val: { address: address.val, port, flowInfo: 0, scopeId: 0 } };
}

/** Returns the `address`, `family` and `port`. */
export function describeSocketAddress({ tag, val }) {
  return { address: formatIp({ tag, val: val.address }), family: tag === 'ipv4' ? 'IPv4' : 'IPv6', port: val.port };
}
