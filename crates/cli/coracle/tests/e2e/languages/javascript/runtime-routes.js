// Appended to the JavaScript template, in a project that has `world.wit`.
import { check as checkCrypto } from './crypto-checks.js';
import { runtime } from './runtime.ts';
app.get('/crypto', async (c) => c.text(await checkCrypto()));
app.get('/runtime', runtime);
