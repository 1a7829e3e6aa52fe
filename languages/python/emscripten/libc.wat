;; The functions whose ABI differs between Emscripten and the WASI interpreter, or that WASI lacks.
;;
;; An export named `shim:NAME` allows Emscripten libraries to import `NAME` with that signature, and replaces it.
;; The build script of `coracle-build` assembles this file. The static buffers are safe because WASI has no threads.
(module
  (@dylink.0 (mem-info (memory 1536 4)))
  (import "env" "memory" (memory 0))
  (import "env" "__memory_base" (global $base i32))
  (import "GOT.mem" "_CLOCK_MONOTONIC" (global $CLOCK_MONOTONIC (mut i32)))
  (import "GOT.mem" "_CLOCK_REALTIME" (global $CLOCK_REALTIME (mut i32)))
  (import "env" "Py_FatalError" (func $Py_FatalError (param i32)))
  (import "env" "PyOS_vsnprintf" (func $PyOS_vsnprintf (param i32 i32 i32 i32) (result i32)))
  (import "env" "__errno_location" (func $__errno_location (result i32)))
  (import "env" "clock" (func $clock (result i64)))
  (import "env" "clock_gettime" (func $clock_gettime (param i32 i32) (result i32)))
  (import "env" "localtime_r" (func $localtime_r (param i32 i32) (result i32)))
  (import "env" "malloc" (func $malloc (param i32) (result i32)))
  (import "env" "pthread_condattr_setclock" (func $pthread_condattr_setclock (param i32 i32) (result i32)))
  (import "env" "strchr" (func $strchr (param i32 i32) (result i32)))
  (import "env" "strspn" (func $strspn (param i32 i32) (result i32)))
  (import "env" "vfprintf" (func $vfprintf (param i32 i32 i32) (result i32)))
  (import "env" "vsnprintf" (func $vsnprintf (param i32 i32 i32 i32) (result i32)))

  ;; Offsets from $base: 0 strings, 384 struct tm, 448 `__wasm_lpad_context`, 512 to 1536 variadic arguments.
  (data (global.get $base)
    ;; 0
    "a native extension panicked or threw an exception, which cannot be caught in Coracle\00"
    ;; 85
    "a native extension used an unsupported printf format with a long double\00"
    ;; 157: flags, width and precision
    "-+ #'0123456789.\00"
    ;; 174: conversions of a double
    "aAeEfFgG\00")

  (global $EINVAL i32 (i32.const 28))

  ;; Exceptions. The conversion removes all handlers, so the first attempt to unwind ends the instance.

  (func $throw (export "shim:throw")
    (call $Py_FatalError (global.get $base))
    unreachable)

  (func (export "shim:_Unwind_RaiseException") (param i32) (result i32)
    (call $throw)
    unreachable)

  (func (export "shim:__cxa_throw") (param i32 i32 i32)
    (call $throw))

  ;; C++ constructs the exception before it throws.
  (func (export "shim:__cxa_allocate_exception") (param $size i32) (result i32)
    (local $exception i32)
    (if (i32.eqz (local.tee $exception (call $malloc (local.get $size))))
      (then (call $throw)))
    (local.get $exception))

  ;; Only handlers use the following symbols.
  (func (export "shim:__cxa_end_catch") (export "shim:__cxa_rethrow")
    (call $throw))

  (func (export "shim:_Unwind_DeleteException") (export "shim:__cxa_free_exception") (param i32)
    (call $throw))

  (func (export "shim:_Unwind_CallPersonality") (export "shim:__cxa_begin_catch") (param i32) (result i32)
    (call $throw)
    unreachable)

  (global (export "shim:__wasm_lpad_context") i32 (i32.const 448))

  ;; Time

  ;; `clock_t` has 32 bits and counts microseconds in Emscripten. It has 64 bits and counts nanoseconds in WASI.
  (func (export "shim:clock") (result i32)
    (local $microseconds i64)
    (local.set $microseconds (i64.div_u (call $clock) (i64.const 1000)))
    (select (i32.wrap_i64 (local.get $microseconds)) (i32.const -1)
      (i64.le_u (local.get $microseconds) (i64.const 0x7fffffff))))

  ;; `struct timespec` is the same, but `clockid_t` is a number in Emscripten and a pointer in WASI.
  (func (export "shim:clock_gettime") (param $id i32) (param $time i32) (result i32)
    (if (i32.gt_u (local.get $id) (i32.const 1))
      (then
        (i32.store (call $__errno_location) (global.get $EINVAL))
        (return (i32.const -1))))
    (call $clock_gettime (call $wasi_clock (local.get $id)) (local.get $time)))

  (func (export "shim:pthread_condattr_setclock") (param $attributes i32) (param $id i32) (result i32)
    (if (i32.gt_u (local.get $id) (i32.const 1))
      (then (return (global.get $EINVAL))))
    (call $pthread_condattr_setclock (local.get $attributes) (call $wasi_clock (local.get $id))))

  ;; CLOCK_REALTIME is 0, and CLOCK_MONOTONIC is 1.
  (func $wasi_clock (param $id i32) (result i32)
    (select (global.get $CLOCK_MONOTONIC) (global.get $CLOCK_REALTIME) (local.get $id)))

  ;; WASI's `struct tm` has one more field at its end, which would overflow the caller's 44 bytes.
  (func (export "shim:localtime_r") (param $time i32) (param $result i32) (result i32)
    (if (i32.eqz (call $localtime_r (local.get $time) (call $at (i32.const 384))))
      (then (return (i32.const 0))))
    (memory.copy (local.get $result) (call $at (i32.const 384)) (i32.const 44))
    (local.get $result))

  ;; Formatting. Variadic arguments are passed like a `va_list`, as a pointer.

  ;; Emscripten's variant of `fprintf` for calls without floating-point arguments.
  (func (export "shim:fiprintf") (param $file i32) (param $format i32) (param $arguments i32) (result i32)
    (call $vfprintf (local.get $file) (local.get $format) (local.get $arguments)))

  (func (export "shim:snprintf") (export "shim:vsnprintf")
    (param $buffer i32) (param $size i32) (param $format i32) (param $arguments i32) (result i32)
    (call $vsnprintf (local.get $buffer) (local.get $size) (local.get $format)
      (call $realign (local.get $format) (local.get $arguments))))

  (func (export "shim:PyOS_snprintf") (export "shim:PyOS_vsnprintf")
    (param $buffer i32) (param $size i32) (param $format i32) (param $arguments i32) (result i32)
    (call $PyOS_vsnprintf (local.get $buffer) (local.get $size) (local.get $format)
      (call $realign (local.get $format) (local.get $arguments))))

  ;; A `long double` argument is aligned to 8 bytes in Emscripten, and to 16 in WASI. If the format may have one, this
  ;; returns a copy of the arguments in WASI's layout.
  (func $realign (param $format i32) (param $source i32) (result i32)
    (local $target i32) (local $character i32) (local $size i32) (local $longs i32) (local $is_long_double i32)
    (if (i32.eqz (call $strchr (local.get $format) (i32.const 0x4c (; L ;))))
      (then (return (local.get $source))))
    (local.set $target (call $at (i32.const 512)))

    (loop $specification
      (local.set $format (call $strchr (local.get $format) (i32.const 0x25 (; % ;))))
      (if (i32.eqz (local.get $format))
        (then (return (call $at (i32.const 512)))))
      (local.set $longs (i32.const 0))
      (local.set $is_long_double (i32.const 0))

      (loop $next_character
        (local.set $format (i32.add (local.get $format) (i32.const 1)))
        (local.set $format (i32.add (local.get $format) (call $strspn (local.get $format) (call $at (i32.const 157)))))
        (local.set $character (i32.load8_u (local.get $format)))
        ;; Numbered arguments can be in any order.
        (if (i32.or (i32.eqz (local.get $character)) (i32.eq (local.get $character) (i32.const 0x24 (; $ ;))))
          (then (call $unsupported_format)))

        (if (i32.eq (local.get $character) (i32.const 0x4c (; L ;)))
          (then (local.set $is_long_double (i32.const 1)) (br $next_character)))
        (if (i32.eq (local.get $character) (i32.const 0x6c (; l ;)))
          (then (local.set $longs (i32.add (local.get $longs) (i32.const 1))) (br $next_character)))
        (if (i32.eq (local.get $character) (i32.const 0x6a (; j ;)))
          (then (local.set $longs (i32.const 2)) (br $next_character)))
        (br_if $next_character (i32.eq (local.get $character) (i32.const 0x68 (; h ;))))
        (br_if $next_character (i32.eq (local.get $character) (i32.const 0x74 (; t ;))))
        (br_if $next_character (i32.eq (local.get $character) (i32.const 0x7a (; z ;))))

        (local.set $size (select (i32.const 8) (i32.const 4) (i32.eq (local.get $longs) (i32.const 2))))
        (if (call $strchr (call $at (i32.const 174)) (local.get $character))
          (then (local.set $size (select (i32.const 16) (i32.const 8) (local.get $is_long_double)))))

        ;; `%%` and `%m` have no argument.
        (if (i32.and
              (i32.ne (local.get $character) (i32.const 0x25))
              (i32.ne (local.get $character) (i32.const 0x6d)))
          (then
            (call $copy_argument (local.get $source) (local.get $target) (local.get $size))
            (local.set $target)
            (local.set $source)))
        ;; That was the width or the precision.
        (br_if $next_character (i32.eq (local.get $character) (i32.const 0x2a (; * ;)))))

      (local.set $format (i32.add (local.get $format) (i32.const 1)))
      (br $specification))
    unreachable)

  ;; Returns the source and the target after the argument.
  (func $copy_argument (param $source i32) (param $target i32) (param $size i32) (result i32 i32)
    (local.set $source
      (call $align (local.get $source) (select (i32.const 4) (i32.const 8) (i32.eq (local.get $size) (i32.const 4)))))
    (local.set $target (call $align (local.get $target) (local.get $size)))
    (if (i32.ge_u (local.get $target) (call $at (i32.const 1536)))
      (then (call $unsupported_format)))
    (memory.copy (local.get $target) (local.get $source) (local.get $size))
    (i32.add (local.get $source) (local.get $size))
    (i32.add (local.get $target) (local.get $size)))

  (func $unsupported_format
    (call $Py_FatalError (call $at (i32.const 85)))
    unreachable)

  (func $align (param $address i32) (param $alignment i32) (result i32)
    (i32.and
      (i32.add (local.get $address) (i32.sub (local.get $alignment) (i32.const 1)))
      (i32.sub (i32.const 0) (local.get $alignment))))

  (func $at (param $offset i32) (result i32)
    (i32.add (global.get $base) (local.get $offset))))
