;; Prints each event. If it has an environment variable, it returns each message as an error instead.
(module
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "environ_sizes_get" (func $count_variables (param i32 i32) (result i32)))
  ;; The result is at 0, scratch space at 16, and text at 32.
  (memory (export "memory") 1)
  (data (i32.const 32) "tick\nhandled ")
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
    (i32.shl (memory.grow (i32.const 1)) (i32.const 16)))
  (func $print (param $text i32) (param $length i32)
    (i32.store (i32.const 16) (local.get $text))
    (i32.store (i32.const 20) (local.get $length))
    (drop (call $write (i32.const 1) (i32.const 16) (i32.const 1) (i32.const 24))))
  (func (export "handle-cron-event") (param i64) (result i32)
    (call $print (i32.const 32) (i32.const 5))
    (i32.const 0))
  (func (export "handle-message") (param $payload i32) (param $length i32) (param i32 i32) (result i32)
    (drop (call $count_variables (i32.const 0) (i32.const 16)))
    (if (i32.load (i32.const 0))
      (then
        (i32.store (i32.const 8) (local.get $payload))
        (i32.store (i32.const 12) (local.get $length)))
      (else
        (call $print (i32.const 37) (i32.const 8))
        (call $print (local.get $payload) (local.get $length))
        (call $print (i32.const 36) (i32.const 1))))
    (i32.const 0)))
