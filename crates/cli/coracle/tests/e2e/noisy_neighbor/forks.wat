;; Takes four instance slots, starts four copies of itself, and sleeps.
(module
  (import "coracle_process" "spawn" (func $spawn (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1) (memory 0) (memory 0) (memory 0)
  (data (i32.const 0) "m\00/")
  (func $fork
    (drop (call $spawn (i32.const 0) (i32.const 2) (i32.const 0) (i32.const 0) (i32.const 2) (i32.const 1)
      (i32.const 0) (i32.const 1) (i32.const 2) (i32.const 16))))
  (func (export "_start")
    (call $fork) (call $fork) (call $fork) (call $fork)
    ;; The timeout of a clock subscription: an hour.
    (i64.store (i32.const 88) (i64.const 3600000000000))
    (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 192)))))
