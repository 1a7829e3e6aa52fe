// The files `_headers` and `_redirects`. An invalid line is an error, whereas Cloudflare skips it.
// See https://developers.cloudflare.com/workers/static-assets/headers/ and its sibling page for redirects.

const REDIRECT_STATUSES = ['200', '301', '302', '303', '307', '308'];
const HEADER_LINE = /^(?:! *([\w!#$%&'*+.^`|~-]+)|([\w!#$%&'*+.^`|~-]+) *: *(.+))$/;

/** Returns a function from a path to `{ location, status }`, if a rule matches. Status 200 is a rewrite. */
export function parseRedirects(text) {
  const rules = [];
  for (const [line, invalid] of lines('_redirects', text)) {
    const [from, to, status = '302', extra] = line.replace(/\s+#.*/, '').split(/\s+/);
    if (!to || extra || from[0] !== '/') throw invalid('expected /SOURCE DESTINATION [STATUS]');
    if (!REDIRECT_STATUSES.includes(status)) throw invalid(`expected one of ${REDIRECT_STATUSES.join(', ')}`);
    const isExternal = /^(?:https?:)?\/\//.test(to);
    if (isExternal ? status === '200' : to[0] !== '/') throw invalid('expected a path as the destination');
    rules.push({ match: compile(from, invalid), to, isExternal, status: Number(status) });
  }

  return (path) => {
    for (const { match, to, isExternal, status } of rules) {
      const values = match(path);
      if (!values) continue;
      // A placeholder must not turn a path into the URL of another site.
      const location = substitute(to, values);
      return { location: isExternal ? location : location.replace(/^[/\\]+/, '/'), status };
    }
  };
}

/** Returns a function that applies the rules for a URL to an object of headers with lower-case names. */
export function parseHeaders(text) {
  const rules = [];
  for (const [line, invalid] of lines('_headers', text)) {
    if (line[0] === '/' || line.startsWith('https://')) {
      rules.push({ match: compile(line, invalid), hasHost: line[0] !== '/', removed: [], added: [] });
      continue;
    }
    const [, removed, name, value] = HEADER_LINE.exec(line) ?? [];
    if (rules.length === 0 || !(removed ?? name)) throw invalid('expected a path, followed by NAME: VALUE or ! NAME');
    if (removed) rules.at(-1).removed.push(removed.toLowerCase());
    else rules.at(-1).added.push([name.toLowerCase(), value]);
  }

  return ({ hostname, pathname }, headers) => {
    const custom = new Set();
    for (const { match, hasHost, removed, added } of rules) {
      const values = match(hasHost ? `https://${hostname}${pathname}` : pathname);
      if (!values) continue;
      for (const name of removed) delete headers[name];
      for (const [name, template] of added) {
        const value = substitute(template, values);
        headers[name] = custom.has(name) && name in headers ? `${headers[name]}, ${value}` : value;
        custom.add(name);
      }
    }
  };
}

export const escapeRegExp = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');

function* lines(file, text) {
  for (const [index, untrimmed] of text.split('\n').entries()) {
    const line = untrimmed.trim();
    const invalid = (problem) => new Error(`invalid line ${index + 1} of ${file}: ${problem}`);
    if (line !== '' && line[0] !== '#') yield [line, invalid];
  }
}

/** Returns a function from a path or URL to the values of the pattern's placeholders, if it matches. */
function compile(pattern, invalid) {
  const encoded = pattern.replace(/[^ -~]+/g, encodeURI);
  const names = encoded.match(/\*|:[A-Za-z]\w*/g)?.map((name) => (name === '*' ? 'splat' : name.slice(1)));
  if (!names) return (text) => (text === encoded ? {} : undefined);
  if (new Set(names).size < names.length) throw invalid('expected at most one * and distinct placeholders');

  const pathStart = encoded[0] === '/' ? 0 : encoded.indexOf('/', 'https://'.length);
  const source = encoded.replace(/\*|:[A-Za-z]\w*|./g, (token, index) => {
    if (token === '*') return '(?<splat>.*)';
    if (token.length === 1) return escapeRegExp(token);
    return `(?<${token.slice(1)}>${index < pathStart ? '[^/.]+' : '[^/]+'})`;
  });
  const expression = new RegExp(`^${source}$`);
  return (text) => expression.exec(text)?.groups;
}

const substitute = (template, values) =>
  template.replace(/:([A-Za-z]\w*)/g, (token, name) => (Object.hasOwn(values, name) ? values[name] : token));
