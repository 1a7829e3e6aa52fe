;; The fixed part of the module that glue.mjs generates. A JSValue is an i64, with its tag in the upper half.
(import "engine" "memory" (memory 0))
(import "engine" "__indirect_function_table" (table 0 funcref))
(import "engine" "__stack_pointer" (global $stack (mut i32)))
(import "engine" "qjs_get_context_ptr" (func $get_context (result i32)))
(import "engine" "JS_Call" (func $JS_Call (param i32 i64 i64 i32 i32) (result i64)))
(import "engine" "JS_DupValue" (func $JS_DupValue (param i32 i64) (result i64)))
(import "engine" "JS_GetRuntime" (func $JS_GetRuntime (param i32) (result i32)))
(import "engine" "JS_NewBigInt64" (func $JS_NewBigInt64 (param i32 i64) (result i64)))
(import "engine" "JS_NewNumber" (func $JS_NewNumber (param i32 f64) (result i64)))
(import "engine" "JS_ToFloat64" (func $JS_ToFloat64 (param i32 i32 i64) (result i32)))
(import "engine" "JS_ToInt32" (func $JS_ToInt32 (param i32 i32 i64) (result i32)))
(import "engine" "JS_ToInt64Ext" (func $JS_ToInt64Ext (param i32 i32 i64) (result i32)))
(import "engine" "realloc" (func $realloc (param i32 i32) (result i32)))

(global $context (export "context") (mut i32) (i32.const 0))
(global $undefined i64 (i64.const 0x3_0000_0000))
;; Addresses that no library uses: 8 bytes for a converted argument, and a JSValue for each callback.
(global $converted i32 (i32.const 16))
(global $callbacks i32 (i32.const 32))

;; link.mjs supplies the content. A passive segment is outside linear memory, so it does not count toward its limit.
(data $assets "")

;; Runs the callback `main`. The memory is what snapshot.mjs has saved, but globals have their initial values.
(func $run (result i32)
  (global.set $context (call $get_context))
  (drop (call $main))
  ;; `main` returns only if it has thrown.
  (drop (call $abort))
  (i32.const 1))

(func (export "cabi_realloc") (param $old i32) (param i32 i32) (param $size i32) (result i32)
  (local $new i32)
  (local.set $new (call $realloc (local.get $old) (select (local.get $size) (i32.const 1) (local.get $size))))
  (if (i32.eqz (local.get $new)) (then unreachable))
  (local.get $new))

(func $to_i32 (param $value i64) (result i32)
  (if (i64.le_u (local.get $value) (i64.const 0xffff_ffff))
    (then (return (i32.wrap_i64 (local.get $value)))))
  (drop (call $JS_ToInt32 (global.get $context) (global.get $converted) (local.get $value)))
  (i32.load (global.get $converted)))

(func $to_i64 (param $value i64) (result i64)
  (drop (call $JS_ToInt64Ext (global.get $context) (global.get $converted) (local.get $value)))
  (i64.load (global.get $converted)))

(func $to_f64 (param $value i64) (result f64)
  (drop (call $JS_ToFloat64 (global.get $context) (global.get $converted) (local.get $value)))
  (f64.load (global.get $converted)))

;; Reserves stack space for up to eight arguments of a callback. $invoke releases it.
(func $reserve_arguments (result i32)
  (global.set $stack (i32.sub (global.get $stack) (i32.const 64)))
  (global.get $stack))

;; Returns the integer that a callback returns. Returns 0 if it throws, or if it has not been set.
(func $invoke (param $index i32) (param $argc i32) (param $argv i32) (result i32)
  (local $value i64)
  (local.set $value (i64.load (call $callback_address (local.get $index))))
  (if (i64.ne (local.get $value) (i64.const 0))
    (then
      (local.set $value
        (call $JS_Call (global.get $context) (local.get $value) (global.get $undefined) (local.get $argc) (local.get $argv)))))
  (global.set $stack (i32.add (global.get $stack) (i32.const 64)))
  (i32.wrap_i64 (local.get $value)))

(func $callback_address (param $index i32) (result i32)
  (i32.add (global.get $callbacks) (i32.shl (local.get $index) (i32.const 3))))

;; Returns the C function pointer that calls the JavaScript function.
(func $set_callback (param $index i32) (param $function i64) (result i32)
  (i64.store (call $callback_address (local.get $index)) (local.get $function))
  (i32.add (global.get $first_callback) (local.get $index)))

(func $copy_asset (param $address i32) (param $offset i32) (param $length i32)
  (memory.init $assets (local.get $address) (local.get $offset) (local.get $length)))

(func $pointer_of (param $pointer i32) (result i32) (local.get $pointer))

(func $memory_pages (result i32) (memory.size))

(func $is_ascii (param $address i32) (param $length i32) (result i32)
  (loop $next
    (if (i32.eqz (local.get $length)) (then (return (i32.const 1))))
    (local.set $length (i32.sub (local.get $length) (i32.const 1)))
    (br_if $next (i32.ge_s (i32.load8_s (i32.add (local.get $address) (local.get $length))) (i32.const 0))))
  (i32.const 0))
