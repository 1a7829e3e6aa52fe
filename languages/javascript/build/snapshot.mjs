// Starts the linked module without a host, lets the runtime bootstrap Node.js, and saves the resulting memory.

const TAG_EXCEPTION = 6n;

/** Returns the memory after the script `runtime` has run. The script gets `functions` as the global `native`. */
export function takeSnapshot(binary, functions, runtime) {
  const module = new WebAssembly.Module(binary);
  const imports = {};
  for (const { module: name, name: field } of WebAssembly.Module.imports(module)) {
    imports[name] ??= {};
    imports[name][field] = () => {
      throw new Error(`failed to take a snapshot: the runtime called ${name}#${field}`);
    };
  }
  const { exports: linked } = new WebAssembly.Instance(module, imports);
  const memory = () => Buffer.from(linked.memory.buffer);
  const cString = (text) => {
    const address = linked.malloc(Buffer.byteLength(text) + 1);
    memory().write(`${text}\0`, address);
    return address;
  };

  const initializers = Object.keys(linked).filter((name) => /\.(_initialize|__wasm_)/.test(name));
  for (const name of initializers) linked[name]();
  linked.qjs_init();
  const context = linked.qjs_get_context_ptr();
  linked.context.value = context;
  linked.qjs_ext_url_init(context, linked.JS_GetRuntime(context));
  linked.qjs_ext_encoding_init(context, linked.JS_GetRuntime(context));

  const native = linked.JS_NewObject(context);
  functions.forEach(({ name, parameters }, index) => {
    const key = cString(name);
    const arity = parameters.filter((letter) => !'cr'.includes(letter)).length;
    const value = linked.JS_NewCFunction2(context, linked.first_function.value + index, key, arity, 0, 0);
    linked.JS_SetPropertyStr(context, native, key, value);
  });
  linked.JS_SetPropertyStr(context, linked.JS_GetGlobalObject(context), cString('native'), native);

  const source = cString(runtime);
  const result = linked.JS_Eval(context, source, Buffer.byteLength(runtime), cString('node:internal/coracle'), 0);
  if (result >> 32n === TAG_EXCEPTION) {
    const error = linked.JS_GetException(context);
    const values = [error, linked.JS_GetPropertyStr(context, error, cString('stack'))];
    const addresses = values.map((value) => linked.JS_ToCStringLen2(context, 0, value, 0));
    const lines = addresses.map((start) => memory().toString('utf8', start, start + linked.strlen(start)));
    throw new Error(`failed to take a snapshot: ${lines.join('\n')}`);
  }
  linked.free(source);
  return memory();
}
