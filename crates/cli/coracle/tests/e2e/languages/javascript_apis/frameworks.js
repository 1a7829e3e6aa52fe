// A check for each framework in docs/concepts/application-compatibility.md that the client does not call directly.
const says = async (handle, path, expected) =>
  (await (await handle(new Request(`http://localhost${path}`))).text()).includes(expected);

export default {
  async 'itty-router'() {
    const { AutoRouter } = await import('itty-router');
    return says(AutoRouter().get('/:name', ({ name }) => ({ name })).fetch, '/a', '{"name":"a"}');
  },
  async h3() {
    const { H3 } = await import('h3');
    return says(new H3().get('/:name', (event) => ({ ...event.context.params })).fetch, '/a', '{"name":"a"}');
  },
  async elysia() {
    const { Elysia } = await import('elysia');
    return says(new Elysia().get('/:name', ({ params }) => ({ ...params })).fetch, '/a', '{"name":"a"}');
  },
  async '@trpc/server'() {
    const trpc = (await import('@trpc/server')).initTRPC.create();
    const { fetchRequestHandler } = await import('@trpc/server/adapters/fetch');
    const router = trpc.router({ name: trpc.procedure.query(() => 'a') });
    return says((req) => fetchRequestHandler({ endpoint: '/', req, router }), '/name', '{"data":"a"}');
  },
  async 'graphql-yoga'() {
    const { createSchema, createYoga } = await import('graphql-yoga');
    const schema = createSchema({ typeDefs: 'type Query { name: String }', resolvers: { Query: { name: () => 'a' } } });
    return says(createYoga({ schema }).fetch, '/graphql?query={name}', '{"name":"a"}');
  },
  async 'react-dom'() {
    const page = (await import('react')).createElement('p', null, 'a');
    const { renderToReadableStream, renderToString } = await import('react-dom/server');
    return says(async () => new Response(await renderToReadableStream(page)), '/', renderToString(page));
  },
};
