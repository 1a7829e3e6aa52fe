;; Connects to the API server 2,100 times, and sleeps.
(module
  (import "coracle_sockets" "connect" (func $connect (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "kubernetes.default")
  (func (export "_start") (local $count i32)
    (loop $more
      (drop (call $connect (i32.const 0) (i32.const 18) (i32.const 443) (i32.const 32)))
      (br_if $more (i32.lt_u (local.tee $count (i32.add (local.get $count) (i32.const 1))) (i32.const 2100))))
    ;; The timeout of a clock subscription: an hour.
    (i64.store (i32.const 88) (i64.const 3600000000000))
    (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 192)))))
