// Hono with JWT authentication. The keys come from the environment.
import { Hono } from 'hono';
import { jwt, sign } from 'hono/jwt';

const { JWT_SECRET, JWT_PRIVATE_KEY, JWT_PUBLIC_KEY } = process.env;
const app = new Hono();

for (const [alg, signingKey, secret] of [
  ['HS256', JWT_SECRET, JWT_SECRET],
  ['RS256', JWT_PRIVATE_KEY, JWT_PUBLIC_KEY],
]) {
  app.post(`/${alg}/login`, async (c) => c.text(await sign(await c.req.json(), signingKey, alg)));
  app.get(`/${alg}/me`, jwt({ secret, alg }), (c) => c.text(c.get('jwtPayload').sub));
}

export default app;
