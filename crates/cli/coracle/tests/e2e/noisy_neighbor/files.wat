;; Nests directories 1,000 deep on a disk volume, then grows a file on a memory volume until that fails.
(module
  (import "wasi_snapshot_preview1" "path_create_directory" (func $mkdir (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "path_rename" (func $rename (param i32 i32 i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_filestat_set_size" (func $resize (param i32 i64) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "disk/a") (data (i32.const 16) "disk/b/a") (data (i32.const 32) "memory/file")
  (func (export "_start") (local $depth i32) (local $size i64) (local $errno i32)
    (drop (call $mkdir (i32.const 3) (i32.const 0) (i32.const 6)))
    (loop $deeper
      (drop (call $mkdir (i32.const 3) (i32.const 16) (i32.const 6)))
      (drop (call $rename (i32.const 3) (i32.const 0) (i32.const 6) (i32.const 3) (i32.const 16) (i32.const 8)))
      (if (call $rename (i32.const 3) (i32.const 16) (i32.const 6) (i32.const 3) (i32.const 0) (i32.const 6))
        (then (unreachable)))
      (br_if $deeper (i32.lt_u (local.tee $depth (i32.add (local.get $depth) (i32.const 1))) (i32.const 1000))))
    (drop (call $open (i32.const 3) (i32.const 0) (i32.const 32) (i32.const 11) (i32.const 1) (i64.const 64)
      (i64.const 0) (i32.const 0) (i32.const 64)))
    (loop $larger
      (local.set $size (i64.add (local.get $size) (i64.const 4194304)))
      (br_if $larger (i32.eqz (local.tee $errno (call $resize (i32.load (i32.const 64)) (local.get $size))))))
    (call $exit (local.get $errno))))
