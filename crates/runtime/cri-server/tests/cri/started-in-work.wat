(component
  (import "wasi:cli/environment@0.2.0" (instance $environment
    (export "initial-cwd" (func (result (option string))))))
  (core module $memory
    (memory (export "memory") 1)
    (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024)))
  (core instance $memory (instantiate $memory))
  (core func $cwd (canon lower (func $environment "initial-cwd")
    (memory (core memory $memory "memory")) (realloc (core func $memory "realloc"))))
  (core module $main
    (import "host" "cwd" (func $cwd (param i32)))
    (import "memory" "memory" (memory 1))
    (func (export "run") (result i32)
      (call $cwd (i32.const 0))
      ;; Expect a five-byte path that starts with "/wor".
      (i32.eqz (i32.and
        (i32.and
          (i32.eq (i32.load8_u (i32.const 0)) (i32.const 1))
          (i32.eq (i32.load (i32.const 8)) (i32.const 5)))
        (i32.eq (i32.load (i32.load (i32.const 4))) (i32.const 0x726f772f))))))
  (core instance $main (instantiate $main
    (with "host" (instance (export "cwd" (func $cwd))))
    (with "memory" (instance $memory))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $api (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $api)))
