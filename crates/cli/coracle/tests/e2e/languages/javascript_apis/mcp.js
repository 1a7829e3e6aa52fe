// A stateless MCP server on the official SDK. It responds with server-sent events, or with JSON for `?json`.
import { McpServer } from '@modelcontextprotocol/sdk/server/mcp.js';
import { WebStandardStreamableHTTPServerTransport } from '@modelcontextprotocol/sdk/server/webStandardStreamableHttp.js';
import { z } from 'zod';

export default {
  async fetch(request) {
    // A stateless server has nothing to send on the stream that clients open with GET.
    if (request.method !== 'POST') return new Response(null, { status: 405, headers: { allow: 'POST' } });
    const server = new McpServer({ name: 'calculator', version: '1.0.0' });
    server.registerTool('add', { inputSchema: { a: z.number(), b: z.number() } }, ({ a, b }) => ({
      content: [{ type: 'text', text: String(a + b) }],
    }));
    const enableJsonResponse = new URL(request.url).searchParams.has('json');
    const transport = new WebStandardStreamableHTTPServerTransport({ enableJsonResponse });
    await server.connect(transport);
    return transport.handleRequest(request);
  },
};
