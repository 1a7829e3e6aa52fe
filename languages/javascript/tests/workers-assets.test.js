import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, test } from 'node:test';
import { Assets } from '../workers/assets.js';

const root = mkdtempSync(join(tmpdir(), 'assets-'));
after(() => rmSync(root, { recursive: true }));

const SITE = { 'index.html': 'home', 'about.html': 'about', 'docs/index.html': 'docs', 'docs/404.html': 'lost' };

function create(files, options) {
  const directory = mkdtempSync(join(root, 'site-'));
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true });
    writeFileSync(join(directory, name), content);
  }
  symlinkSync(import.meta.filename, join(directory, 'link'));
  return new Assets({ directory, ...options });
}

const request = (path, init) => new Request(`https://www.example.com${path}`, init);

/** Compares the status and the location or body for each path. */
async function check(assets, expected, init) {
  const actual = {};
  for (const path of Object.keys(expected)) {
    const response = assets.intercept(request(path, init));
    actual[path] = response
      ? `${response.status} ${response.headers.get('location') ?? (await response.text())}`
      : 'worker';
  }
  assert.deepEqual(actual, expected);
}

test('html_handling gives each page one URL', async () => {
  await check(create(SITE), {
    '/index.html': '307 /',
    '/about': '200 about',
    '/about.html?a': '307 /about?a',
    '/docs': '307 /docs/',
    '/docs/': '200 docs',
    '//%61bout': '307 /about',
  });
  await check(create(SITE, { htmlHandling: 'force-trailing-slash' }), {
    '/about': '307 /about/',
    '/about/': '200 about',
  });
  await check(create(SITE, { htmlHandling: 'drop-trailing-slash' }), { '/docs/': '307 /docs', '/': '200 home' });
  await check(create(SITE, { htmlHandling: 'none' }), { '/': 'worker', '/about.html': '200 about' });
});

test('not_found_handling applies to navigation and the binding', async () => {
  const navigation = { headers: { 'sec-fetch-mode': 'navigate' } };
  const application = create(SITE, { notFoundHandling: 'single-page-application' });
  await check(application, { '/a/b': 'worker' });
  await check(application, { '/a/b': '200 home' }, navigation);
  assert.equal(await application.fetch(request('/a/b')).text(), 'home');
  await check(create(SITE, { notFoundHandling: '404-page' }), { '/docs/a/b': '404 lost', '/a': 'worker' }, navigation);
});

test('run_worker_first cannot be bypassed', async () => {
  await check(create(SITE, { runWorkerFirst: true }), { '/': 'worker' });
  await check(create(SITE, { runWorkerFirst: ['/docs/*', '!/docs/4*'] }), {
    '/docs/': 'worker',
    '/%64ocs/': '307 /docs/',
    '/docs/404': '200 lost',
    '/docs/405': '404 ',
  });
});

test('private files are not served', async () => {
  const assets = create({ '../secret': '', '.assetsignore': '_worker.js', '_worker.js/a': '', _headers: '' });
  for (const path of ['/..%2fsecret', '/link', '/.assetsignore', '/_worker.js/a', '/_headers', '/%']) {
    assert.equal(assets.fetch(request(path)).status, 404, path);
  }
  assert.throws(() => create({ '_worker.js': '' }), /_worker.js would be public/);
});

test('files have a type and an ETag that follows their content', async () => {
  const large = 'a'.repeat(300_000);
  const assets = create({ 'a.css': `${large}a`, 'b.css': `${large}b` });
  const response = assets.fetch(request('/a.css'));
  assert.equal(response.headers.get('content-type'), 'text/css; charset=utf-8');
  assert.equal(await response.text(), `${large}a`);

  const conditional = { method: 'HEAD', headers: { 'if-none-match': `"x", W/${response.headers.get('etag')}` } };
  await check(assets, { '/a.css': '304 ', '/b.css': '200 ' }, conditional);
  await check(assets, { '/a.css': '405 ', '/c.css': 'worker' }, { method: 'POST' });
});

test('_redirects and _headers are applied', async () => {
  const assets = create({
    ...SITE,
    _redirects: '# Moved\n/old/* /:splat 301\n/users/:id https://example.org/:id#top\n/team /about 200',
    _headers: '/*\n  X-A: 1\nhttps://:name.example.com/about\n  X-A: :name\n  ! Cache-Control',
  });
  await check(assets, {
    '/old//example.org': '301 /example.org',
    '/users/7?a': '302 https://example.org/7?a#top',
    '/team': '200 about',
  });
  const { headers } = assets.fetch(request('/about'));
  assert.deepEqual([headers.get('x-a'), headers.get('cache-control')], ['1, www', null]);

  assert.throws(() => create({ _redirects: '\n/a /b 404' }), /invalid line 2 of _redirects/);
  assert.throws(() => create({ _headers: 'X-A: 1' }), /invalid line 1 of _headers/);
});
