
// Appended to the JavaScript template.
app.post('/echo', async (c) => c.text(await c.req.text()));
app.get('/env', (c) => c.text(c.env.GREETING));
app.get('/fail', () => {
  throw new Error();
});
