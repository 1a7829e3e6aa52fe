// A top-level timer outlives the initialization.
const ready = new Promise((resolve) => setTimeout(resolve, 10, 'ready'));

addEventListener('fetch', (event) => {
  event.waitUntil(new Promise(() => {}));
  event.respondWith(ready.then((text) => new Response(text)));
});
