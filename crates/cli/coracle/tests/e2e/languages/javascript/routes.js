
// Appended to the JavaScript template.
import { readFile } from 'node:fs/promises';
app.get('/static/a.txt', async (c) => c.text(await readFile('static/a.txt', 'utf8')));
app.post('/echo', async (c) => c.text(await c.req.text()));
app.get('/env', (c) => c.text(c.env.GREETING));
app.get('/fail', () => {
  throw new Error();
});

import { check as checkCrypto } from './crypto-checks.js';
import { runtime } from './runtime.ts';
app.get('/crypto', async (c) => c.text(await checkCrypto()));
app.get('/runtime', runtime);
