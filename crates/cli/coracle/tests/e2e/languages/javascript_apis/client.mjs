// Calls the deployed index.js from Node.js. The arguments are its URL and the repository's directory.
import assert from 'node:assert/strict';
import { createHmac, sign } from 'node:crypto';
import dns from 'node:dns';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { Client } from '@modelcontextprotocol/sdk/client/index.js';
import { StreamableHTTPClientTransport } from '@modelcontextprotocol/sdk/client/streamableHttp.js';

const [base, repository] = process.argv.slice(2);
const text = async (path, options) => (await fetch(base + path, options)).text();

// Not every system resolves names below `localhost`.
const { lookup } = dns;
dns.lookup = (_, ...rest) => lookup('127.0.0.1', ...rest);

test('the reference matches the engine', async () => {
  const compatibility = readFileSync(`${repository}/docs/concepts/application-compatibility.md`, 'utf8');
  const packages = compatibility.match(/^\| JavaScript \| .+? \| Yes \|/gm).join('\n');
  const reference = readFileSync(`${repository}/docs/reference/javascript.md`, 'utf8') + packages;
  const documented = new Map();
  for (const [, names, status] of reference.matchAll(/^\| (.+?) \| (Yes|Partly|No) \|/gm)) {
    for (const [, name] of names.matchAll(/`(.+?)`/g)) documented.set(name, status !== 'No');
  }
  // Every module and check is documented, and so is every global that only Node.js has.
  const names = JSON.parse(await text('/names'));
  const missing = Object.getOwnPropertyNames(globalThis).filter((name) => !names.globals.includes(name));
  const problems = [...names.checks, ...missing].filter((name) => !documented.has(name)).map((name) => `${name} is not documented`);

  const testedSeparately = { 'hono': true, '@modelcontextprotocol/sdk': true, 'express': true, 'pg': true, 'ws': true };
  for (const [name, isSupported] of documented) {
    const outcome = await text(`/check?name=${name}`);
    if ((testedSeparately[name] ?? outcome === 'ok') !== isSupported) problems.push(`${name}: ${outcome}`);
  }
  assert.ok(problems.length === 0, problems.join('\n'));
});

for (const [alg, signature] of Object.entries({
  HS256: (data) => createHmac('sha256', process.env.JWT_SECRET).update(data).digest('base64url'),
  RS256: (data) => sign('sha256', data, process.env.JWT_PRIVATE_KEY).toString('base64url'),
})) {
  test(`Hono with ${alg}`, async () => {
    const login = (claims) => text(`/jwt/${alg}/login`, { method: 'POST', body: JSON.stringify(claims) });
    const me = (token) => text(`/jwt/${alg}/me`, { headers: { authorization: `Bearer ${token}` } });
    const token = await login({ sub: 'Zoë' });
    const [header, claims, signed] = token.split('.');
    assert.equal(signed, signature(Buffer.from(`${header}.${claims}`)));
    assert.equal(await me(token), 'Zoë');
    const forged = `${header}.${btoa('{"sub":"admin"}')}.${signed}`;
    for (const invalid of ['', forged, await login({ sub: 'a', exp: 1 })]) assert.equal(await me(invalid), 'Unauthorized');
  });
}

for (const path of ['/mcp', '/mcp?json']) {
  test(`MCP at ${path}`, async () => {
    const client = new Client({ name: 'test', version: '1.0.0' });
    await client.connect(new StreamableHTTPClientTransport(new URL(base + path)));
    assert.deepEqual((await client.listTools()).tools[0].inputSchema.required, ['a', 'b']);
    assert.equal((await client.callTool({ name: 'add', arguments: { a: 2, b: 3 } })).content[0].text, '5');
    assert.ok((await client.callTool({ name: 'add', arguments: { a: '2' } })).isError);
    await client.close();
  });
}
