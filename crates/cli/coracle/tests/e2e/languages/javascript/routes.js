
// Appended to the JavaScript template.
import { readFile } from 'node:fs/promises';
app.get('/static/a.txt', async (c) => c.text(await readFile('static/a.txt', 'utf8')));
app.post('/echo', async (c) => c.text(await c.req.text()));
app.get('/env', (c) => c.text(c.env.GREETING));
app.get('/fail', () => {
  throw new Error();
});
