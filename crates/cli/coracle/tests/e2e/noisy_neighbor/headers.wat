;; Fills HTTP header maps, which live on the host, and never drops them.
(component
  (import "wasi:http/types@0.2.0" (instance $types
    (export "fields" (type $fields (sub resource)))
    (type $cases (variant (case "invalid-syntax") (case "forbidden") (case "immutable")))
    (export "header-error" (type $error (eq $cases)))
    (export "[constructor]fields" (func (result (own $fields))))
    (export "[method]fields.set" (func (param "self" (borrow $fields)) (param "name" string)
      (param "value" (list (list u8))) (result (result (error $error)))))))
  (core module $Memory (memory (export "memory") 2))
  (core instance $memory (instantiate $Memory))
  (core func $new (canon lower (func $types "[constructor]fields")))
  (core func $set (canon lower (func $types "[method]fields.set") (memory (core memory $memory "memory"))))
  (core module $Main
    (import "host" "memory" (memory 1))
    (import "host" "new" (func $new (result i32)))
    (import "host" "set" (func $set (param i32 i32 i32 i32 i32 i32)))
    ;; A list with one value: the second page.
    (data (i32.const 0) "\00\00\01\00\00\00\01\00")
    (func (export "run") (result i32)
      (memory.fill (i32.const 65536) (i32.const 97) (i32.const 65536))
      (loop $again
        (call $set (call $new) (i32.const 65536) (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16))
        (br $again))
      (unreachable)))
  (core instance $main (instantiate $Main (with "host" (instance
    (export "memory" (memory $memory "memory")) (export "new" (func $new)) (export "set" (func $set))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $cli (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $cli)))
