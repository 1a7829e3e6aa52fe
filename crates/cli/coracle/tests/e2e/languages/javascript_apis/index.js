// Serves the applications and checks in this directory for client.mjs.
import { Hono } from 'hono';
import frameworks from './frameworks.js';
import jwt from './jwt.js';
import mcp from './mcp.js';
import node from './node.js';
import web from './web.js';

const checks = { ...frameworks, ...node, ...web };
const exists = (name) => name.split('.').reduce((parent, key) => parent?.[key], globalThis) !== undefined;

async function outcome(check) {
  try {
    return (await check()) ? 'ok' : 'missing or wrong result';
  } catch (error) {
    return `${error}\n${error.stack}`;
  }
}

export default new Hono()
  .route('/jwt', jwt)
  .all('/mcp', (c) => mcp.fetch(c.req.raw))
  .get('/names', (c) => c.json({ checks: Object.keys({ ...frameworks, ...node }), globals: Object.getOwnPropertyNames(globalThis) }))
  .get('/check', async (c) => c.text(await outcome(checks[c.req.query('name')] ?? (() => exists(c.req.query('name'))))));
