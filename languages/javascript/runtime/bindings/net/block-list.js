// `net.SocketAddress` and `net.BlockList`.
import { codedError } from '../../errors.js';
import { formatIp, parseIp } from './addresses.js';

const IPV4_MAPPED = 0xffffn << 32n;

export default function blockList({ binding }) {
  class SocketAddress {
    constructor(text, port, family, flowlabel) {
      const ip = parseIp(text);
      this.isIpv4 = family === binding.AF_INET;
      if (ip?.tag !== (this.isIpv4 ? 'ipv4' : 'ipv6'))
        throw codedError(Error, 'ERR_INVALID_ADDRESS', 'Invalid socket address');
      this.fields = { address: formatIp(ip), port, family, flowlabel: this.isIpv4 ? 0 : flowlabel };
      this.label = `IPv${this.isIpv4 ? 4 : 6} ${this.fields.address}`;

      // An IPv4 address is compared in its IPv4-mapped form.
      const bits = ip.val.reduce((total, part) => (total << (this.isIpv4 ? 8n : 16n)) | BigInt(part), 0n);
      this.value = this.isIpv4 ? IPV4_MAPPED | bits : bits;
    }

    detail(target) {
      return Object.assign(target, this.fields);
    }

    flowlabel() {
      return this.fields.flowlabel;
    }
  }

  class BlockList {
    #rules = [];

    addAddress({ value, label }) {
      this.#rules.unshift({ first: value, last: value, text: `Address: ${label}` });
    }

    addRange(first, last) {
      if (first.value > last.value) return false;
      this.#rules.unshift({
        first: first.value,
        last: last.value,
        text: `Range: ${first.label}-${last.fields.address}`,
      });
      return true;
    }

    addSubnet({ value, label, isIpv4 }, prefix) {
      const hostBits = (1n << BigInt((isIpv4 ? 32 : 128) - prefix)) - 1n;
      this.#rules.unshift({ first: value & ~hostBits, last: value | hostBits, text: `Subnet: ${label}/${prefix}` });
    }

    check({ value }) {
      return this.#rules.some(({ first, last }) => first <= value && value <= last);
    }

    getRules() {
      return this.#rules.map(({ text }) => text);
    }
  }
  return { BlockList, SocketAddress };
}
