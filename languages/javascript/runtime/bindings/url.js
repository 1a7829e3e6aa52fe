// URL parsing. The engine's extension contains Ada, the parser that Node.js uses.
import { NativeUrl } from '../engine.js';
import { codedError } from '../errors.js';
import { loaders } from './builtins.js';

const OMITTED = 0xffff_ffff;
/** Ada's numbers for schemes. 1 stands for any scheme that is not special. */
const SCHEME_TYPES = { __proto__: null, 'http:': 0, 'https:': 2, 'ws:': 3, 'ftp:': 4, 'wss:': 5, 'file:': 6 };
/** The properties, by the library's numbers for them. */
const SETTERS = ['protocol', 'host', 'hostname', 'port', 'username', 'password', 'pathname', 'search', 'hash', 'href'];

export default function url({ binding, require }) {
  const describe = (parsed) => storeOffsets(parsed, binding.urlComponents);
  return {
    canParse: (input, base) => tryParse(input, base) !== undefined,
    domainToASCII,
    domainToUnicode: (domain) => domainToUnicode(domain, require),
    getOrigin: (input) => tryParse(input)?.origin,
    parse(input, base, mustParse) {
      const parsed = tryParse(input, base);
      if (parsed || !mustParse) return parsed && describe(parsed);
      throw Object.assign(
        codedError(TypeError, 'ERR_INVALID_URL', 'Invalid URL'),
        { input },
        base !== undefined && { base },
      );
    },
    pathToFileURL(path, isWindows, host) {
      const parsed = new NativeUrl('file://');
      const separated = isWindows ? path.replaceAll('\\', '/') : path;
      parsed.pathname = separated.replace(/[\0\t\n\r "#%?[\\\]^|~]/g, percentEncode);
      if (isWindows && host !== undefined) parsed.hostname = host;
      return describe(parsed);
    },
    update(href, property, value) {
      const isReplaced = SETTERS[property] === 'href';
      const parsed = tryParse(isReplaced ? value : href);
      if (!isReplaced) parsed[SETTERS[property]] = value;
      return parsed && describe(parsed);
    },
    format(href, hasFragment, isUnicode, hasSearch, hasAuth) {
      const parsed = new NativeUrl(href);
      if (!hasFragment) parsed.hash = '';
      if (!hasSearch) parsed.search = '';
      if (!hasAuth) Object.assign(parsed, { username: '', password: '' });
      if (!isUnicode || !parsed.hostname) return parsed.href;
      const start = parsed.href.lastIndexOf(parsed.hostname, parsed.href.indexOf('/', parsed.protocol.length + 2));
      return (
        parsed.href.slice(0, start) +
        parsed.href.slice(start).replace(parsed.hostname, toUnicode(parsed.hostname, require))
      );
    },
  };
}

/** The library exposes the class at startup, so the package is loaded when the first pattern is created. */
export function urlPattern() {
  function URLPattern(...values) {
    const { URLPattern: Polyfill } = loaders.require('internal/deps/urlpattern-polyfill/urlpattern');
    Object.setPrototypeOf(URLPattern.prototype, Polyfill.prototype);
    return Reflect.construct(Polyfill, values, new.target);
  }
  return { URLPattern };
}

export function domainToASCII(domain) {
  return tryParse(`ws://${domain}`)?.hostname ?? '';
}

export function domainToUnicode(domain, require) {
  return toUnicode(domainToASCII(domain), require);
}

function toUnicode(host, require) {
  return host.includes('xn--') ? require('punycode').toUnicode(host) : host;
}

const percentEncode = (character) => `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`;

function tryParse(input, base) {
  try {
    return base === undefined ? new NativeUrl(input) : new NativeUrl(input, base);
  } catch {
    return undefined;
  }
}

/** Returns the serialized URL, and stores the offsets of its parts in the format of Ada's `url_components`. */
function storeOffsets(parsed, offsets) {
  const { href, protocol } = parsed;
  let usernameEnd = protocol.length;
  let hostStart = usernameEnd;
  let hostEnd = usernameEnd;
  let port = '';
  let pathStart = href.startsWith('/.//', usernameEnd) ? usernameEnd + 2 : usernameEnd;
  if (href.startsWith('//', usernameEnd)) {
    const { username, password } = parsed;
    ({ port } = parsed);
    usernameEnd += 2 + username.length;
    hostStart = usernameEnd + (password ? password.length + 1 : 0);
    hostEnd = hostStart + (username || password ? 1 : 0) + parsed.hostname.length;
    pathStart = hostEnd + (port ? port.length + 1 : 0);
  }

  const hashStart = href.indexOf('#', pathStart) >>> 0;
  const searchStart = href.indexOf('?', pathStart) >>> 0;
  offsets[0] = protocol.length;
  offsets[1] = usernameEnd;
  offsets[2] = hostStart;
  offsets[3] = hostEnd;
  offsets[4] = port || OMITTED;
  offsets[5] = pathStart;
  offsets[6] = searchStart < hashStart ? searchStart : OMITTED;
  offsets[7] = hashStart;
  offsets[8] = SCHEME_TYPES[protocol] ?? 1;
  return href;
}
