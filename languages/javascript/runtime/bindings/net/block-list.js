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
    /** The rules of each kind, with the newest first. */
    #addresses = [];
    #subnets = [];
    #ranges = [];

    addAddress(address) {
      this.removeAddress(address);
      this.#addresses.unshift(addressRule(address));
    }

    addAddresses(addresses) {
      for (const address of addresses) this.addAddress(address);
    }

    addRange(first, last) {
      if (first.value > last.value) return false;
      this.#ranges.unshift(rangeRule(first, last));
      return true;
    }

    addSubnet(network, prefix) {
      this.#subnets.unshift(subnetRule(network, prefix));
    }

    removeAddress(address) {
      // An IPv4 address and its IPv4-mapped form have the same value.
      this.#addresses = this.#addresses.filter(({ first }) => first !== address.value);
    }

    removeRange(first, last) {
      remove(this.#ranges, rangeRule(first, last));
    }

    removeSubnet(network, prefix) {
      remove(this.#subnets, subnetRule(network, prefix));
    }

    clear() {
      for (const rules of this.#kinds()) rules.length = 0;
    }

    check({ value }) {
      return this.#kinds().some((rules) => rules.some(({ first, last }) => first <= value && value <= last));
    }

    checkString(text, family) {
      const isValid = parseIp(text)?.tag === (family === binding.AF_INET ? 'ipv4' : 'ipv6');
      return isValid && this.check(new SocketAddress(text, 0, family, 0));
    }

    getRules() {
      return this.#kinds().flatMap((rules) => rules.map(({ text }) => text));
    }

    getSize() {
      return this.#kinds().flat().length;
    }

    #kinds() {
      return [this.#addresses, this.#subnets, this.#ranges];
    }
  }
  return { BlockList, SocketAddress };
}

function addressRule({ value, label }) {
  return { first: value, last: value, text: `Address: ${label}` };
}

function rangeRule(first, last) {
  return { first: first.value, last: last.value, text: `Range: ${first.label}-${last.fields.address}` };
}

function subnetRule({ value, label, isIpv4 }, prefix) {
  const hostBits = (1n << BigInt((isIpv4 ? 32 : 128) - prefix)) - 1n;
  return { first: value & ~hostBits, last: value | hostBits, text: `Subnet: ${label}/${prefix}` };
}

function remove(rules, { text }) {
  const index = rules.findIndex((rule) => rule.text === text);
  if (index >= 0) rules.splice(index, 1);
}
