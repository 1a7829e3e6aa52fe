// The C functions that the runtime calls, and those that it implements. build/glue.mjs generates the conversions.
//
// A signature is a letter for each parameter, `>`, and an optional letter for the result:
//   i, I, f, d  An i32 or a pointer, an i64 (a bigint), an f32 and an f64.
//   v           A JSValue. A parameter is borrowed, and a result is owned.
//   o           A JSValue whose ownership passes to the function.
//   p           The pointer within a JSValue.
//   c, r        The JSContext and the JSRuntime, which the caller omits.

export const LIBRARY_FUNCTIONS = {
  // See quickjs.h.
  engine: {
    JS_EnqueueJob: 'iiii>i',
    JS_Eval2: 'iiii>v',
    JS_EvalFunction: 'co>v',
    JS_ExecutePendingJob: 'ri>i',
    JS_FinishDynamicImport: 'cvoo>i',
    JS_FreeCString: 'ci>',
    JS_FreeCStringUTF16: 'ci>',
    JS_FreeContext: 'i>',
    JS_GetClassID: 'v>i',
    JS_GetException: 'c>v',
    JS_GetImportMeta: 'cp>v',
    JS_GetModuleNamespace: 'cp>v',
    JS_GetPendingJobContext: 'r>i',
    JS_GetProxyHandler: 'cv>v',
    JS_GetProxyTarget: 'cv>v',
    JS_GetUint8Array: 'civ>i',
    JS_NewArrayBuffer: 'ciiiiii>v',
    JS_NewContext: 'r>i',
    JS_NewContextRaw: 'r>i',
    JS_NewPrivateSymbol: 'ci>v',
    JS_NewStringLen: 'cii>v',
    JS_NewStringUTF16: 'cii>v',
    JS_PromiseMarkAsHandled: 'cv>',
    JS_PromiseResult: 'cv>v',
    JS_PromiseState: 'cv>i',
    JS_ReadObject: 'ciii>v',
    JS_ResolveModule: 'cv>i',
    JS_RunGC: 'r>',
    JS_SetDynamicImportFunc: 'rii>',
    JS_SetHostPromiseRejectionTracker: 'rii>',
    JS_SetMaxStackSize: 'ri>',
    JS_SetMemoryLimit: 'ri>',
    JS_SetModuleLoaderFunc2: 'riiii>',
    JS_SetModuleNormalizeFunc2: 'ri>',
    JS_SetPromiseHook: 'rii>',
    JS_ToCStringLen2: 'civi>i',
    JS_ToCStringLenUTF16: 'civ>i',
    free: 'i>',
    js_strdup: 'ci>i',
    malloc: 'i>i',
    memchr: 'iii>i',
    memcmp: 'iii>i',
    memmove: 'iii>i',
    qjs_get_allocated_size: '>i',
    qjs_get_context_ptr: '>i',
    strlen: 'i>i',
  },
  // See llhttp.h.
  llhttp: {
    llhttp_alloc: 'i>i',
    llhttp_errno_name: 'i>i',
    llhttp_execute: 'iii>i',
    llhttp_finish: 'i>i',
    llhttp_free: 'i>',
    llhttp_get_error_pos: 'i>i',
    llhttp_get_error_reason: 'i>i',
    llhttp_get_http_major: 'i>i',
    llhttp_get_http_minor: 'i>i',
    llhttp_get_method: 'i>i',
    llhttp_pause: 'i>',
    llhttp_resume: 'i>',
    llhttp_resume_after_upgrade: 'i>',
    llhttp_set_lenient_chunked_length: 'ii>',
    llhttp_set_lenient_data_after_close: 'ii>',
    llhttp_set_lenient_headers: 'ii>',
    llhttp_set_lenient_keep_alive: 'ii>',
    llhttp_set_lenient_optional_cr_before_lf: 'ii>',
    llhttp_set_lenient_optional_crlf_after_chunk: 'ii>',
    llhttp_set_lenient_optional_lf_after_cr: 'ii>',
    llhttp_set_lenient_spaces_after_chunk_size: 'ii>',
    llhttp_set_lenient_transfer_encoding: 'ii>',
    llhttp_set_lenient_version: 'ii>',
  },
  // See build/glue.wat.
  glue: {
    copy_asset: 'iii>',
    is_ascii: 'ii>i',
    memory_pages: '>i',
    pointer_of: 'p>i',
    set_callback: 'io>i',
  },
};

/** A callback returns an integer. For the result `v`, the caller gets `undefined`. */
export const CALLBACKS = {
  main: '>i',
  abort: '>i',

  // Function pointers for the engine.
  import_dynamically: 'iiivvi>',
  load_module: 'iiiv>i',
  normalize_module: 'iiivi>i',
  marker_job: 'iii>v',
  promise_hook: 'iivvi>',
  track_rejection: 'ivvii>',

  // Imports of the engine.
  clock_time_get: 'iIi>i',
  host_get_timezone_offset: 'ii>i',
  // Only the C library's initializer calls this, for a stack canary, before any callback is set.
  random_get: 'ii>i',

  // Imports of llhttp.
  wasm_on_body: 'iii>i',
  wasm_on_header_field: 'iii>i',
  wasm_on_header_value: 'iii>i',
  wasm_on_headers_complete: 'iiii>i',
  wasm_on_message_begin: 'i>i',
  wasm_on_message_complete: 'i>i',
  wasm_on_status: 'iii>i',
  wasm_on_url: 'iii>i',
};
