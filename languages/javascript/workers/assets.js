// Static assets (https://developers.cloudflare.com/workers/static-assets/).
//
// The directory is listed once, and a request can only select an entry of that list, so no path leads outside it.
import { closeSync, createReadStream, openSync, readFileSync, readSync, readdirSync } from 'node:fs';
import ignore from 'ignore';
import { lookup } from 'mrmime';
import { escapeRegExp, parseHeaders, parseRedirects } from './asset-rules.js';

/** Larger files are streamed, and all are hashed in chunks of this size. */
const CHUNK_BYTES = 256 << 10;
const CONFIG_FILES = ['/.assetsignore', '/_headers', '/_redirects'];
/** Types that mrmime lacks. */
const EXTRA_TYPES = { ico: 'image/vnd.microsoft.icon' };

/** For each `html_handling`, the suffixes of the URLs of `NAME.html` and `NAME/index.html`. */
const SUFFIXES = {
  'auto-trailing-slash': { page: '', index: '/' },
  'force-trailing-slash': { page: '/', index: '/' },
  'drop-trailing-slash': { page: '', index: '' },
  none: undefined,
};

export class Assets {
  #directory;
  #suffixes;
  #notFoundHandling;
  #runWorkerFirst;
  /** The paths of the files. After its first request, a file has `{ etag, size, type }`. */
  #files = new Map();
  #redirect;
  #addHeaders;

  constructor({ directory, htmlHandling, notFoundHandling, runWorkerFirst }) {
    this.#directory = directory;
    this.#suffixes = SUFFIXES[htmlHandling ?? 'auto-trailing-slash'];
    this.#notFoundHandling = notFoundHandling ?? 'none';
    this.#runWorkerFirst = Array.isArray(runWorkerFirst) ? compileRoutes(runWorkerFirst) : runWorkerFirst;

    const paths = [...listFiles(directory, '')];
    const read = (path) => (paths.includes(path) ? readFileSync(directory + path, 'utf8') : '');
    const patterns = read('/.assetsignore');
    const ignored = patterns ? ignore({ allowRelativePaths: true }).add(patterns) : undefined;
    for (const path of paths) {
      if (CONFIG_FILES.includes(path) || ignored?.ignores(path.slice(1))) continue;
      if (!patterns && /^\/_worker\.js(\/|$)/.test(path)) {
        throw new Error('invalid assets: _worker.js would be public\nhint: add it to .assetsignore');
      }
      this.#files.set(path, undefined);
    }
    this.#redirect = parseRedirects(read('/_redirects'));
    this.#addHeaders = parseHeaders(read('/_headers'));
  }

  /** Responds to a client, unless the request is for the fetch handler. */
  intercept(request) {
    if (this.#runWorkerFirst === true) return undefined;
    const url = new URL(request.url);
    if (!this.#runWorkerFirst) return this.#respond(request, url, request.headers.get('sec-fetch-mode') === 'navigate');

    const { included, excluded } = this.#runWorkerFirst;
    if (excluded(url.pathname)) return this.#respond(request, url, true) ?? this.#create(url, 404);
    return included(url.pathname) ? undefined : this.#respond(request, url, true);
  }

  /** Responds to the binding. */
  fetch(request) {
    const url = new URL(request.url);
    return this.#respond(request, url, true) ?? this.#create(url, 404);
  }

  #respond(request, url, handlesNotFound) {
    const rule = this.#redirect(url.pathname);
    if (rule && rule.status !== 200) {
      const [, target, hash] = /^([^#]*)(.*)/.exec(rule.location);
      return this.#create(url, rule.status, {
        location: target.includes('?') ? target + hash : target + url.search + hash,
      });
    }

    const pathname = rule ? rule.location.replace(/[?#].*/, '') : url.pathname;
    const path = decodePath(pathname);
    const match = this.#find(path) ?? (handlesNotFound || rule ? this.#findFallback(path) : undefined);
    if (!match) return rule && this.#create(url, 404);
    if (request.method !== 'GET' && request.method !== 'HEAD') return this.#create(url, 405);

    // Each file has one URL, so that another spelling cannot bypass `run_worker_first` or `_headers`.
    const canonical = encodePath(match.path);
    if (canonical !== pathname) return this.#create(url, 307, { location: canonical + url.search });
    return this.#send(request, url, match);
  }

  /** Returns the file for a path, and the path at which it is served. */
  #find(path) {
    const exact = this.#files.has(path) ? { file: path, path } : undefined;
    if (!this.#suffixes || (exact && !path.endsWith('.html'))) return exact;

    const stem = path.replace(/\/index\.html$|\/index$|\.html$|\/$/, '');
    const page = { file: `${stem}.html`, path: stem + this.#suffixes.page };
    const index = { file: `${stem}/index.html`, path: stem + this.#suffixes.index || '/' };
    const prefersIndex = path !== stem && path !== page.file;
    const candidates = (prefersIndex ? [index, page] : [page, index]).filter(({ file }) => this.#files.has(file));

    // If two files compete for a path, the other one is served under its own name.
    const owner = (candidate) => {
      if (this.#files.has(candidate.path)) return candidate.path;
      if (candidates.length < 2 || page.path !== index.path) return candidate.file;
      return page.path.endsWith('/') ? index.file : page.file;
    };
    const reachable = candidates.filter((candidate) => owner(candidate) === candidate.file);
    if (exact) return reachable.find(({ file }) => file === path) ?? exact;
    return reachable[0];
  }

  #findFallback(path) {
    if (this.#notFoundHandling === 'single-page-application') {
      return this.#files.has('/index.html') ? { file: '/index.html', path } : undefined;
    }
    if (this.#notFoundHandling !== '404-page') return undefined;

    for (let directory = path; directory !== '';) {
      directory = directory.slice(0, directory.lastIndexOf('/'));
      if (this.#files.has(`${directory}/404.html`)) return { file: `${directory}/404.html`, path, status: 404 };
    }
  }

  #send(request, url, { file, status = 200 }) {
    const location = this.#directory + file;
    const { etag, size, type } = this.#files.get(file) ?? this.#files.set(file, describe(location)).get(file);
    const headers = { etag, 'cache-control': 'public, max-age=0, must-revalidate' };
    if (type) headers['content-type'] = type;

    const cached = request.headers.get('if-none-match')?.split(',');
    if (status === 200 && cached?.some((tag) => tag.trim().replace(/^W\//, '') === etag)) {
      return this.#create(url, 304, headers);
    }
    if (request.method === 'HEAD') return this.#create(url, status, { ...headers, 'content-length': `${size}` });

    // A handler can copy the headers to a different body, so they have no length.
    const body = size > CHUNK_BYTES ? readChunks(location) : readFileSync(location);
    return this.#create(url, status, headers, body);
  }

  #create(url, status, headers = {}, body = null) {
    this.#addHeaders(url, headers);
    return new Response(body, { status, headers });
  }
}

function* listFiles(root, directory) {
  for (const entry of readdirSync(root + directory, { withFileTypes: true })) {
    const path = `${directory}/${entry.name}`;
    if (entry.isDirectory()) yield* listFiles(root, path);
    else if (entry.isFile()) yield path;
  }
}

/** Opens the file only if the response is read. */
async function* readChunks(location) {
  yield* createReadStream(location);
}

/** Files in an image all have the same modification time, so the ETag is a hash. */
function describe(location) {
  // Loading this module would slow down the start of every application.
  const hash = process.getBuiltinModule('node:crypto').createHash('sha256');
  const chunk = Buffer.allocUnsafe(CHUNK_BYTES);
  const descriptor = openSync(location);
  let size = 0;
  try {
    for (let length = readSync(descriptor, chunk); length > 0; length = readSync(descriptor, chunk)) {
      hash.update(chunk.subarray(0, length));
      size += length;
    }
  } finally {
    closeSync(descriptor);
  }

  const extension = /\.(\w+)$/.exec(location)?.[1].toLowerCase() ?? '';
  const type = lookup(extension) ?? EXTRA_TYPES[extension];
  return {
    etag: `"${hash.digest('hex').slice(0, 32)}"`,
    size,
    type: type?.startsWith('text/') ? `${type}; charset=utf-8` : type,
  };
}

function compileRoutes(patterns) {
  const matcher = (list) => {
    const expressions = list.map((pattern) => new RegExp(`^${pattern.split('*').map(escapeRegExp).join('.*')}$`));
    return (path) => expressions.some((expression) => expression.test(path));
  };
  return {
    included: matcher(patterns.filter((pattern) => pattern[0] !== '!')),
    excluded: matcher(patterns.filter((pattern) => pattern[0] === '!').map((pattern) => pattern.slice(1))),
  };
}

function decodePath(pathname) {
  const decode = (segment) => {
    try {
      return decodeURIComponent(segment);
    } catch {
      return segment;
    }
  };
  return pathname.split('/').map(decode).join('/').replace(/\/+/g, '/');
}

const encodePath = (path) => path.split('/').map(encodeURIComponent).join('/');
