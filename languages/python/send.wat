;; The extension module `_coracle_send`, which passes bytes to the host without copying them. The bindings of
;; componentize-py 0.25 never free their copy of a `list<u8>` argument, so they would leak every response and TLS record.
;;
;; It uses only CPython's stable ABI. The build script of `coracle-build` assembles it.
(module
  ;; The linker must see the bindings first, because their WIT is more complete.
  (@dylink.0 (mem-info (memory 336 2) (table 4 0)) (needed "libcomponentize_py_bindings.so"))
  (import "env" "memory" (memory 0))
  (import "env" "__indirect_function_table" (table 0 funcref))
  (import "env" "__memory_base" (global $base i32))
  (import "env" "__table_base" (global $functions i32))
  (import "env" "PyArg_ParseTuple" (func $PyArg_ParseTuple (param i32 i32 i32) (result i32)))
  (import "env" "PyLong_FromLong" (func $PyLong_FromLong (param i32) (result i32)))
  (import "env" "PyModuleDef_Init" (func $PyModuleDef_Init (param i32) (result i32)))
  (import "coracle:tls/sessions@0.1.0" "[method]session.receive" (func $session.receive (param i32 i32 i32)))
  (import "coracle:tls/sessions@0.1.0" "[method]session.send" (func $session.send (param i32 i32 i32)))
  (import "wasi:http/types@0.2.0" "[method]fields.append" (func $fields.append (param i32 i32 i32 i32 i32 i32)))
  (import "wasi:io/error@0.2.0" "[resource-drop]error" (func $error.drop (param i32)))
  (import "wasi:io/streams@0.2.0" "[method]output-stream.write" (func $stream.write (param i32 i32 i32 i32)))

  ;; Offsets from $base: 0 strings, 48 PyModuleDef, 160 five pointers to the parsed arguments, 192 the parsed
  ;; arguments, 224 the host's result, 256 five PyMethodDefs.
  (data (global.get $base) "_coracle_send\00" "write\00" "append\00" "Iy#\00" "Is#y#\00" "receive\00")
  (elem (global.get $functions) func $write $append $receive $send)

  (func (export "PyInit__coracle_send") (result i32)
    ;; m_name and m_methods
    (i32.store offset=68 (global.get $base) (call $at (i32.const 0)))
    (i32.store offset=80 (global.get $base) (call $at (i32.const 256)))
    (call $define (i32.const 0) (i32.const 14))
    (call $define (i32.const 1) (i32.const 20))
    (call $define (i32.const 2) (i32.const 37))
    ;; The module's name ends with "send".
    (call $define (i32.const 3) (i32.const 9))

    (i32.store offset=160 (global.get $base) (call $at (i32.const 192)))
    (i32.store offset=164 (global.get $base) (call $at (i32.const 196)))
    (i32.store offset=168 (global.get $base) (call $at (i32.const 200)))
    (i32.store offset=172 (global.get $base) (call $at (i32.const 204)))
    (i32.store offset=176 (global.get $base) (call $at (i32.const 208)))
    (call $PyModuleDef_Init (call $at (i32.const 48))))

  ;; write(stream: int, data: bytes) returns 0, or 1 after an error.
  (func $write (param $module i32) (param $arguments i32) (result i32)
    (if (i32.eqz (call $PyArg_ParseTuple (local.get $arguments) (call $at (i32.const 27)) (call $at (i32.const 160))))
      (then (return (i32.const 0))))
    (call $stream.write
      (i32.load offset=192 (global.get $base))
      (i32.load offset=196 (global.get $base)) (i32.load offset=200 (global.get $base))
      (call $at (i32.const 224)))
    ;; `last-operation-failed` carries a resource.
    (if (i32.and (i32.load8_u offset=224 (global.get $base)) (i32.eqz (i32.load8_u offset=228 (global.get $base))))
      (then (call $error.drop (i32.load offset=232 (global.get $base)))))
    (call $PyLong_FromLong (i32.load8_u offset=224 (global.get $base))))

  ;; append(fields: int, name: str, value: bytes) returns 0, or 1 plus the case of the `header-error`.
  (func $append (param $module i32) (param $arguments i32) (result i32)
    (if (i32.eqz (call $PyArg_ParseTuple (local.get $arguments) (call $at (i32.const 31)) (call $at (i32.const 160))))
      (then (return (i32.const 0))))
    (i32.store offset=224 (global.get $base) (i32.const 0))
    (call $fields.append
      (i32.load offset=192 (global.get $base))
      (i32.load offset=196 (global.get $base)) (i32.load offset=200 (global.get $base))
      (i32.load offset=204 (global.get $base)) (i32.load offset=208 (global.get $base))
      (call $at (i32.const 224)))
    (call $PyLong_FromLong
      (i32.add (i32.load8_u offset=224 (global.get $base)) (i32.load8_u offset=225 (global.get $base)))))

  ;; receive(session: int, ciphertext: bytes) returns 0.
  (func $receive (param $module i32) (param $arguments i32) (result i32)
    (if (i32.eqz (call $PyArg_ParseTuple (local.get $arguments) (call $at (i32.const 27)) (call $at (i32.const 160))))
      (then (return (i32.const 0))))
    (call $session.receive
      (i32.load offset=192 (global.get $base))
      (i32.load offset=196 (global.get $base)) (i32.load offset=200 (global.get $base)))
    (call $PyLong_FromLong (i32.const 0)))

  ;; send(session: int, plaintext: bytes) returns 0.
  (func $send (param $module i32) (param $arguments i32) (result i32)
    (if (i32.eqz (call $PyArg_ParseTuple (local.get $arguments) (call $at (i32.const 27)) (call $at (i32.const 160))))
      (then (return (i32.const 0))))
    (call $session.send
      (i32.load offset=192 (global.get $base))
      (i32.load offset=196 (global.get $base)) (i32.load offset=200 (global.get $base)))
    (call $PyLong_FromLong (i32.const 0)))

  ;; Fills in a PyMethodDef: ml_name, ml_meth, and METH_VARARGS.
  (func $define (param $index i32) (param $name i32) (local $method i32)
    (local.set $method (call $at (i32.mul (local.get $index) (i32.const 16))))
    (i32.store offset=256 (local.get $method) (call $at (local.get $name)))
    (i32.store offset=260 (local.get $method) (i32.add (global.get $functions) (local.get $index)))
    (i32.store offset=264 (local.get $method) (i32.const 1)))

  (func $at (param $offset i32) (result i32)
    (i32.add (global.get $base) (local.get $offset))))
