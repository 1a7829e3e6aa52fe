// Checks what the bundler does with a fetch handler.
import { getInsecureRandomBytes } from 'wasi:random/insecure@0.2.10';

const greeting: string = await Promise.resolve(process.env.GREETING);

export function runtime(): Response {
  const [position] = /src\/runtime\.ts:\d+/.exec(new Error().stack) ?? [];
  return Response.json([greeting, getInsecureRandomBytes(3n).length, position]);
}
