// The modules that the build generates, that the host provides, or that are internal to Node.js. They have no types.
declare module 'build:*';
declare module 'coracle:*';
declare module 'internal/*';
declare module 'wasi:*';
