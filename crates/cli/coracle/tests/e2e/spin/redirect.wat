;; A Spin 1 module. It redirects to the variable `message`, and responds with the request's body or else its URI.
(module
  (import "spin-config" "get-config" (func $config (param i32 i32 i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "locationmessage")
  ;; The response: status 302, one header at 64, and a body.
  (data (i32.const 32) "\2e\01\00\00" "\01\00\00\00" "\40\00\00\00" "\01\00\00\00" "\01")
  (func (export "_start") unreachable)
  (func (export "canonical_abi_realloc") (param i32 i32 i32 i32) (result i32)
    (i32.shl (memory.grow (i32.const 1)) (i32.const 16)))
  (func (export "handle-http-request")
    (param $method i32) (param $uri i32) (param $uri-size i32) (param i32 i32 i32 i32 i32)
    (param $body i32) (param $size i32) (result i32)
    (call $config (i32.const 8) (i32.const 7) (i32.const 68))
    (i32.store (i32.const 68) (i32.const 8))
    (i32.store (i32.const 52) (select (local.get $body) (local.get $uri) (local.get $size)))
    (i32.store (i32.const 56) (select (local.get $size) (local.get $uri-size) (local.get $size)))
    (i32.const 32)))
