;; 128-bit arithmetic, for which compilers call helper functions. Emscripten exports them, but wasi-libc does not.
;;
;; An export named `shim:NAME` allows Emscripten libraries to import `NAME` with that signature. A 128-bit value is a
;; pair of `i64`, low half first, and is returned through a pointer. A `long double` is an IEEE 754 binary128 number: a
;; sign, 15 bits of exponent and 112 of fraction. Results are rounded to nearest, ties to even.
;;
;; An "unpacked" number is an exponent and a significand, and has the value significand * 2^(exponent - 126). The
;; lowest bit of a significand is sticky: it is set if any less significant bit was.
(module
  (@dylink.0 (mem-info))
  (import "env" "memory" (memory 0))

  ;; Masks and values of the high half.
  (global $SIGN i64 (i64.const 0x8000_0000_0000_0000))
  (global $MAGNITUDE i64 (i64.const 0x7fff_ffff_ffff_ffff))
  (global $INFINITY i64 (i64.const 0x7fff_0000_0000_0000))
  (global $NAN i64 (i64.const 0x7fff_8000_0000_0000))
  (global $FRACTION i64 (i64.const 0x0000_ffff_ffff_ffff))

  ;; Classification and comparison

  ;; Returns musl's FP_NAN (0), FP_INFINITE (1), FP_ZERO (2), FP_SUBNORMAL (3) or FP_NORMAL (4).
  (func $classify (export "shim:__fpclassifyl") (param $low i64) (param $high i64) (result i32)
    (local $has_fraction i32)
    (local.set $has_fraction
      (i64.ne (i64.or (local.get $low) (i64.and (local.get $high) (global.get $FRACTION))) (i64.const 0)))
    (local.set $high (i64.and (local.get $high) (global.get $INFINITY)))
    (if (i64.eq (local.get $high) (global.get $INFINITY))
      (then (return (i32.eqz (local.get $has_fraction)))))
    (select (i32.add (i32.const 2) (local.get $has_fraction)) (i32.const 4) (i64.eqz (local.get $high))))

  (func $is_nan (param i64 i64) (result i32)
    (i32.eqz (call $classify (local.get 0) (local.get 1))))

  (func $is_infinite (param i64 i64) (result i32)
    (i32.eq (call $classify (local.get 0) (local.get 1)) (i32.const 1)))

  (func $is_zero (param i64 i64) (result i32)
    (i32.eq (call $classify (local.get 0) (local.get 1)) (i32.const 2)))

  (func $is_negative (export "shim:__signbitl") (param $low i64) (param $high i64) (result i32)
    (i64.lt_s (local.get $high) (i64.const 0)))

  (func $is_unordered (export "shim:__unordtf2") (param i64 i64 i64 i64) (result i32)
    (i32.or (call $is_nan (local.get 0) (local.get 1)) (call $is_nan (local.get 2) (local.get 3))))

  ;; Returns -1, 0 or 1. NaN compares as greater.
  (func $compare (export "shim:__eqtf2") (export "shim:__netf2") (export "shim:__lttf2") (export "shim:__letf2")
    (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64) (result i32)
    (local $order i32)
    (if (call $is_unordered (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))
      (then (return (i32.const 1))))
    (if (call $is_zero (i64.or (local.get $a_low) (local.get $b_low)) (i64.or (local.get $a) (local.get $b)))
      (then (return (i32.const 0))))
    (local.set $order
      (i32.sub
        (call $less (local.get $b_low) (local.get $b) (local.get $a_low) (local.get $a))
        (call $less (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))))
    ;; As unsigned integers, negative numbers are last and in reverse order.
    (select (i32.sub (i32.const 0) (local.get $order)) (local.get $order)
      (i64.lt_s (i64.or (local.get $a) (local.get $b)) (i64.const 0))))

  ;; NaN compares as less.
  (func (export "shim:__gttf2") (export "shim:__getf2") (param i64 i64 i64 i64) (result i32)
    (i32.sub (i32.const 0) (call $compare (local.get 2) (local.get 3) (local.get 0) (local.get 1))))

  ;; Arithmetic

  (func $addtf3 (export "shim:__addtf3")
    (param $result i32) (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64)
    (local $sign i64) (local $subtracts i32) (local $a_exponent i32) (local $b_exponent i32)
    ;; Give `a` the larger magnitude. If either is NaN or infinite, `a` is then too.
    (if (call $less
          (local.get $a_low) (i64.and (local.get $a) (global.get $MAGNITUDE))
          (local.get $b_low) (i64.and (local.get $b) (global.get $MAGNITUDE)))
      (then (return
        (call $addtf3 (local.get $result) (local.get $b_low) (local.get $b) (local.get $a_low) (local.get $a)))))
    (local.set $sign (i64.and (local.get $a) (global.get $SIGN)))
    (local.set $subtracts (i64.lt_s (i64.xor (local.get $a) (local.get $b)) (i64.const 0)))

    (if (i32.or
          (call $is_nan (local.get $a_low) (local.get $a))
          (i32.and (local.get $subtracts) (call $is_infinite (local.get $b_low) (local.get $b))))
      (then (return (call $store (local.get $result) (i64.const 0) (global.get $NAN)))))
    (if (call $is_zero (local.get $a_low) (local.get $a))
      (then (return (call $store (local.get $result) (i64.const 0) (i64.and (local.get $a) (local.get $b))))))
    (if (i32.or (call $is_infinite (local.get $a_low) (local.get $a)) (call $is_zero (local.get $b_low) (local.get $b)))
      (then (return (call $store (local.get $result) (local.get $a_low) (local.get $a)))))

    (call $unpack (local.get $a_low) (local.get $a))
    (local.set $a) (local.set $a_low) (local.set $a_exponent)
    (call $unpack (local.get $b_low) (local.get $b))
    (local.set $b) (local.set $b_low) (local.set $b_exponent)
    (call $shift_right_sticky
      (local.get $b_low) (local.get $b) (i32.sub (local.get $a_exponent) (local.get $b_exponent)))
    (local.set $b) (local.set $b_low)

    (if (result i64 i64) (local.get $subtracts)
      (then (call $subtract (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b)))
      (else (call $add (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))))
    (local.set $a) (local.set $a_low)
    ;; x - x is positive zero.
    (if (i64.eqz (i64.or (local.get $a_low) (local.get $a)))
      (then (local.set $sign (i64.const 0))))
    (call $pack (local.get $result) (local.get $sign) (local.get $a_exponent) (local.get $a_low) (local.get $a)))

  (func (export "shim:__subtf3") (param i32 i64 i64 i64 i64)
    (call $addtf3 (local.get 0) (local.get 1) (local.get 2) (local.get 3) (i64.xor (local.get 4) (global.get $SIGN))))

  (func (export "shim:__multf3") (param $result i32) (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64)
    (local $sign i64) (local $a_exponent i32) (local $b_exponent i32) (local $lowest i64) (local $middle i64)
    (local $carry i64) (local $low i64) (local $high i64)
    (local.set $sign (i64.and (i64.xor (local.get $a) (local.get $b)) (global.get $SIGN)))
    (if (call $store_special (local.get $result) (local.get $sign)
          (call $is_unordered (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))
          (i32.or
            (call $is_infinite (local.get $a_low) (local.get $a))
            (call $is_infinite (local.get $b_low) (local.get $b)))
          (i32.or (call $is_zero (local.get $a_low) (local.get $a)) (call $is_zero (local.get $b_low) (local.get $b))))
      (then (return)))

    (call $unpack (local.get $a_low) (local.get $a))
    (local.set $a) (local.set $a_low) (local.set $a_exponent)
    (call $unpack (local.get $b_low) (local.get $b))
    (local.set $b) (local.set $b_low) (local.set $b_exponent)

    ;; The high halves have 63 bits, so the sum of the middle terms cannot overflow.
    (call $multiply (local.get $a_low) (local.get $b_low))
    (local.set $carry) (local.set $lowest)
    (call $add
      (call $add (call $multiply (local.get $a) (local.get $b_low)) (call $multiply (local.get $a_low) (local.get $b)))
      (local.get $carry) (i64.const 0))
    (local.set $carry) (local.set $middle)
    (call $add (call $multiply (local.get $a) (local.get $b)) (local.get $carry) (i64.const 0))
    (local.set $high) (local.set $low)

    (call $pack (local.get $result) (local.get $sign)
      (i32.add (i32.add (local.get $a_exponent) (local.get $b_exponent)) (i32.const 2))
      (i64.or (local.get $low) (call $sticky (local.get $lowest) (local.get $middle)))
      (local.get $high)))

  (func (export "shim:__divtf3") (param $result i32) (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64)
    (local $sign i64) (local $a_exponent i32) (local $b_exponent i32) (local $low i64) (local $high i64)
    (local $bits i32)
    (local.set $sign (i64.and (i64.xor (local.get $a) (local.get $b)) (global.get $SIGN)))
    (if (call $store_special (local.get $result) (local.get $sign)
          (call $is_unordered (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))
          (i32.or
            (call $is_infinite (local.get $a_low) (local.get $a))
            (call $is_zero (local.get $b_low) (local.get $b)))
          (i32.or
            (call $is_zero (local.get $a_low) (local.get $a))
            (call $is_infinite (local.get $b_low) (local.get $b))))
      (then (return)))

    (call $unpack (local.get $a_low) (local.get $a))
    (local.set $a) (local.set $a_low) (local.set $a_exponent)
    (call $unpack (local.get $b_low) (local.get $b))
    (local.set $b) (local.set $b_low) (local.set $b_exponent)

    ;; Long division, in which `a` is the remainder.
    (loop $next_bit
      (call $shift_left (local.get $low) (local.get $high) (i32.const 1))
      (local.set $high) (local.set $low)
      (if (i32.eqz (call $less (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b)))
        (then
          (call $subtract (local.get $a_low) (local.get $a) (local.get $b_low) (local.get $b))
          (local.set $a) (local.set $a_low)
          (local.set $low (i64.or (local.get $low) (i64.const 1)))))
      (call $shift_left (local.get $a_low) (local.get $a) (i32.const 1))
      (local.set $a) (local.set $a_low)
      (local.set $bits (i32.add (local.get $bits) (i32.const 1)))
      (br_if $next_bit (i32.lt_u (local.get $bits) (i32.const 127))))

    (call $pack (local.get $result) (local.get $sign)
      (i32.sub (local.get $a_exponent) (local.get $b_exponent))
      (i64.or (local.get $low) (call $sticky (local.get $a_low) (local.get $a)))
      (local.get $high)))

  ;; Stores a result that is NaN, infinite or zero, and returns whether it is. Infinite and zero together are NaN.
  (func $store_special
    (param $result i32) (param $sign i64) (param $is_nan i32) (param $is_infinite i32) (param $is_zero i32) (result i32)
    (if (i32.or (local.get $is_nan) (i32.and (local.get $is_infinite) (local.get $is_zero)))
      (then
        (call $store (local.get $result) (i64.const 0) (global.get $NAN))
        (return (i32.const 1))))
    (if (local.get $is_infinite)
      (then (call $store (local.get $result) (i64.const 0) (i64.or (local.get $sign) (global.get $INFINITY)))))
    (if (local.get $is_zero)
      (then (call $store (local.get $result) (i64.const 0) (local.get $sign))))
    (i32.or (local.get $is_infinite) (local.get $is_zero)))

  ;; Conversions to `long double`

  (func $from_f64 (export "shim:__extenddftf2") (param $result i32) (param $value f64)
    (local $sign i64) (local $biased i32) (local $significand i64)
    (local.set $sign (i64.and (i64.reinterpret_f64 (local.get $value)) (global.get $SIGN)))
    (local.set $significand (i64.and (i64.reinterpret_f64 (local.get $value)) (i64.const 0xf_ffff_ffff_ffff)))
    (local.set $biased (i32.wrap_i64 (i64.shr_u (i64.reinterpret_f64 (f64.abs (local.get $value))) (i64.const 52))))

    ;; Infinity, or NaN with its payload.
    (if (i32.eq (local.get $biased) (i32.const 0x7ff))
      (then (return (call $store (local.get $result)
        (call $shift_left (local.get $significand) (i64.const 0) (i32.const 60))
        (i64.or (i64.or (local.get $sign) (global.get $INFINITY)))))))

    (if (local.get $biased)
      (then (local.set $significand (i64.or (local.get $significand) (i64.const 0x10_0000_0000_0000))))
      (else (local.set $biased (i32.const 1))))
    ;; The bias is 1023, and the leading bit is 74 bits below that of an unpacked number.
    (call $pack (local.get $result) (local.get $sign) (i32.sub (local.get $biased) (i32.const 949))
      (local.get $significand) (i64.const 0)))

  (func (export "shim:__extendsftf2") (param $result i32) (param $value f32)
    (call $from_f64 (local.get $result) (f64.promote_f32 (local.get $value))))

  (func $from_u64 (export "shim:__floatunditf") (param $result i32) (param $value i64)
    (call $pack (local.get $result) (i64.const 0) (i32.const 126) (local.get $value) (i64.const 0)))

  (func $from_i64 (export "shim:__floatditf") (param $result i32) (param $value i64)
    (if (i64.ge_s (local.get $value) (i64.const 0))
      (then (return (call $from_u64 (local.get $result) (local.get $value)))))
    (call $pack (local.get $result) (global.get $SIGN) (i32.const 126)
      (i64.sub (i64.const 0) (local.get $value)) (i64.const 0)))

  (func (export "shim:__floatunsitf") (param $result i32) (param $value i32)
    (call $from_u64 (local.get $result) (i64.extend_i32_u (local.get $value))))

  (func (export "shim:__floatsitf") (param $result i32) (param $value i32)
    (call $from_i64 (local.get $result) (i64.extend_i32_s (local.get $value))))

  ;; Conversions from `long double`. Integers saturate.

  (func (export "shim:__trunctfdf2") (param $low i64) (param $high i64) (result f64)
    (f64.reinterpret_i64
      (i64.or
        (call $narrow (local.get $low) (local.get $high) (i32.const 52) (i32.const 1023))
        (i64.and (local.get $high) (global.get $SIGN)))))

  (func (export "shim:__trunctfsf2") (param $low i64) (param $high i64) (result f32)
    (f32.reinterpret_i32
      (i32.or
        (i32.wrap_i64 (call $narrow (local.get $low) (local.get $high) (i32.const 23) (i32.const 127)))
        (i32.shl (call $is_negative (local.get $low) (local.get $high)) (i32.const 31)))))

  ;; Returns the bits of the magnitude in a smaller format.
  (func $narrow (param $low i64) (param $high i64) (param $fraction_bits i32) (param $bias i32) (result i64)
    ;; A quiet NaN has all bits of the exponent, and the first bit of the fraction.
    (if (call $is_nan (local.get $low) (local.get $high))
      (then (return (i64.shl
        (i64.extend_i32_u (i32.add (i32.mul (local.get $bias) (i32.const 4)) (i32.const 3)))
        (i64.extend_i32_u (i32.sub (local.get $fraction_bits) (i32.const 1)))))))
    (call $round (call $unpack (local.get $low) (local.get $high)) (local.get $fraction_bits) (local.get $bias))
    drop)

  (func (export "shim:__fixtfdi") (param $low i64) (param $high i64) (result i64)
    (call $to_signed (local.get $low) (local.get $high) (i64.const 0x7fff_ffff_ffff_ffff)))

  (func (export "shim:__fixtfsi") (param $low i64) (param $high i64) (result i32)
    (i32.wrap_i64 (call $to_signed (local.get $low) (local.get $high) (i64.const 0x7fff_ffff))))

  (func (export "shim:__fixunstfdi") (param $low i64) (param $high i64) (result i64)
    (select (i64.const 0) (call $truncate (local.get $low) (local.get $high) (i64.const -1))
      (call $is_negative (local.get $low) (local.get $high))))

  (func (export "shim:__fixunstfsi") (param $low i64) (param $high i64) (result i32)
    (select (i32.const 0) (i32.wrap_i64 (call $truncate (local.get $low) (local.get $high) (i64.const 0xffff_ffff)))
      (call $is_negative (local.get $low) (local.get $high))))

  (func $to_signed (param $low i64) (param $high i64) (param $maximum i64) (result i64)
    (if (result i64) (call $is_negative (local.get $low) (local.get $high))
      (then (i64.sub (i64.const 0)
        (call $truncate (local.get $low) (local.get $high) (i64.add (local.get $maximum) (i64.const 1)))))
      (else (call $truncate (local.get $low) (local.get $high) (local.get $maximum)))))

  ;; Returns the integer part of the magnitude, up to a maximum.
  (func $truncate (param $low i64) (param $high i64) (param $maximum i64) (result i64)
    (local $exponent i32)
    (call $unpack (local.get $low) (local.get $high))
    (local.set $high) (local.set $low) (local.set $exponent)
    (if (i32.gt_s (local.get $exponent) (i32.const 63))
      (then (return (local.get $maximum))))
    (call $shift_right (local.get $low) (local.get $high) (i32.sub (i32.const 126) (local.get $exponent)))
    drop
    (local.set $low)
    (select (local.get $low) (local.get $maximum) (i64.lt_u (local.get $low) (local.get $maximum))))

  ;; Unpacking and rounding

  ;; Returns the exponent and the normalized significand of the magnitude. Infinity is treated as 2^16384.
  (func $unpack (param $low i64) (param $high i64) (result i32 i64 i64)
    (local $biased i32)
    (local.set $biased (i32.wrap_i64 (i64.shr_u (i64.and (local.get $high) (global.get $MAGNITUDE)) (i64.const 48))))
    (local.set $high (i64.and (local.get $high) (global.get $FRACTION)))
    (if (local.get $biased)
      (then (local.set $high (i64.or (local.get $high) (i64.const 0x1_0000_0000_0000))))
      (else (local.set $biased (i32.const 1))))
    ;; The bias is 16383, and the leading bit is 14 bits below that of an unpacked number.
    (call $normalize (i32.sub (local.get $biased) (i32.const 16369)) (local.get $low) (local.get $high)))

  ;; Moves the leading bit of the significand to bit 126.
  (func $normalize (param $exponent i32) (param $low i64) (param $high i64) (result i32 i64 i64)
    (local $shift i32)
    (local.set $shift (i32.sub (call $leading_zeros (local.get $low) (local.get $high)) (i32.const 1)))
    (i32.sub (local.get $exponent) (local.get $shift))
    (if (result i64 i64) (i32.lt_s (local.get $shift) (i32.const 0))
      (then (call $shift_right_sticky (local.get $low) (local.get $high) (i32.const 1)))
      (else (call $shift_left (local.get $low) (local.get $high) (local.get $shift)))))

  (func $pack (param $result i32) (param $sign i64) (param $exponent i32) (param $low i64) (param $high i64)
    (call $store (local.get $result)
      (call $round (local.get $exponent) (local.get $low) (local.get $high) (i32.const 112) (i32.const 16383))
      (i64.or (local.get $sign))))

  ;; Returns the bits of an unpacked number in the IEEE 754 format with the given parameters.
  (func $round (param $exponent i32) (param $low i64) (param $high i64) (param $fraction_bits i32) (param $bias i32)
    (result i64 i64)
    (local $field i32) (local $shift i32)
    (if (i64.eqz (i64.or (local.get $low) (local.get $high)))
      (then (return (i64.const 0) (i64.const 0))))
    (call $normalize (local.get $exponent) (local.get $low) (local.get $high))
    (local.set $high) (local.set $low) (local.set $exponent)
    (if (i32.gt_s (local.get $exponent) (local.get $bias))
      (then (return (call $shift_left
        (i64.extend_i32_u (i32.add (i32.mul (local.get $bias) (i32.const 2)) (i32.const 1))) (i64.const 0)
        (local.get $fraction_bits)))))

    ;; The exponent field is one too small until the leading bit is added to it. A subnormal number has no such bit.
    (local.set $field (i32.sub (i32.add (local.get $exponent) (local.get $bias)) (i32.const 1)))
    (local.set $shift (i32.sub (i32.const 124) (local.get $fraction_bits)))
    (if (i32.lt_s (local.get $field) (i32.const 0))
      (then
        (local.set $shift (i32.sub (local.get $shift) (local.get $field)))
        (local.set $field (i32.const 0))))

    ;; Keep two extra bits. Adding 1, or 2 if the result is odd, carries out of them exactly when it must round up.
    (call $shift_right_sticky (local.get $low) (local.get $high) (local.get $shift))
    (local.set $high) (local.set $low)
    (call $add
      (call $shift_right
        (call $add (local.get $low) (local.get $high)
          (i64.add (i64.const 1) (i64.and (i64.shr_u (local.get $low) (i64.const 2)) (i64.const 1))) (i64.const 0))
        (i32.const 2))
      (call $shift_left (i64.extend_i32_u (local.get $field)) (i64.const 0) (local.get $fraction_bits))))

  ;; Unsigned 128-bit integers

  (func (export "shim:__multi3") (param $result i32) (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64)
    (call $store (local.get $result)
      (call $multiply (local.get $a_low) (local.get $b_low))
      (i64.add (i64.add (i64.mul (local.get $a) (local.get $b_low)) (i64.mul (local.get $a_low) (local.get $b))))))

  ;; Returns the full product of two 64-bit integers.
  (func $multiply (param $a i64) (param $b i64) (result i64 i64)
    (local $a_low i64) (local $a_high i64) (local $b_low i64) (local $b_high i64) (local $first i64) (local $second i64)
    (local.set $a_low (i64.and (local.get $a) (i64.const 0xffff_ffff)))
    (local.set $a_high (i64.shr_u (local.get $a) (i64.const 32)))
    (local.set $b_low (i64.and (local.get $b) (i64.const 0xffff_ffff)))
    (local.set $b_high (i64.shr_u (local.get $b) (i64.const 32)))
    (local.set $first
      (i64.add
        (i64.mul (local.get $a_high) (local.get $b_low))
        (i64.shr_u (i64.mul (local.get $a_low) (local.get $b_low)) (i64.const 32))))
    (local.set $second
      (i64.add (i64.mul (local.get $a_low) (local.get $b_high)) (i64.and (local.get $first) (i64.const 0xffff_ffff))))
    (i64.mul (local.get $a) (local.get $b))
    (i64.add
      (i64.mul (local.get $a_high) (local.get $b_high))
      (i64.add (i64.shr_u (local.get $first) (i64.const 32)) (i64.shr_u (local.get $second) (i64.const 32)))))

  (func $add (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64) (result i64 i64)
    (local.tee $a_low (i64.add (local.get $a_low) (local.get $b_low)))
    (i64.add
      (i64.add (local.get $a) (local.get $b))
      (i64.extend_i32_u (i64.lt_u (local.get $a_low) (local.get $b_low)))))

  (func $subtract (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64) (result i64 i64)
    (i64.sub (local.get $a_low) (local.get $b_low))
    (i64.sub
      (i64.sub (local.get $a) (local.get $b))
      (i64.extend_i32_u (i64.lt_u (local.get $a_low) (local.get $b_low)))))

  (func $less (param $a_low i64) (param $a i64) (param $b_low i64) (param $b i64) (result i32)
    (select (i64.lt_u (local.get $a_low) (local.get $b_low)) (i64.lt_u (local.get $a) (local.get $b))
      (i64.eq (local.get $a) (local.get $b))))

  (func $leading_zeros (param $low i64) (param $high i64) (result i32)
    (i32.wrap_i64
      (select (i64.add (i64.clz (local.get $low)) (i64.const 64)) (i64.clz (local.get $high))
        (i64.eqz (local.get $high)))))

  ;; The count must be less than 128. WebAssembly's shifts use it modulo 64.
  (func $shift_left (param $low i64) (param $high i64) (param $count i32) (result i64 i64)
    (local $bits i64)
    (local.set $bits (i64.extend_i32_u (local.get $count)))
    (if (i32.eqz (local.get $count))
      (then (return (local.get $low) (local.get $high))))
    (if (i32.ge_u (local.get $count) (i32.const 64))
      (then (return (i64.const 0) (i64.shl (local.get $low) (local.get $bits)))))
    (i64.shl (local.get $low) (local.get $bits))
    (i64.or
      (i64.shl (local.get $high) (local.get $bits))
      (i64.shr_u (local.get $low) (i64.sub (i64.const 64) (local.get $bits)))))

  (func $shift_right (param $low i64) (param $high i64) (param $count i32) (result i64 i64)
    (local $bits i64)
    (local.set $bits (i64.extend_i32_u (local.get $count)))
    (if (i32.eqz (local.get $count))
      (then (return (local.get $low) (local.get $high))))
    (if (i32.ge_u (local.get $count) (i32.const 128))
      (then (return (i64.const 0) (i64.const 0))))
    (if (i32.ge_u (local.get $count) (i32.const 64))
      (then (return (i64.shr_u (local.get $high) (local.get $bits)) (i64.const 0))))
    (i64.or
      (i64.shr_u (local.get $low) (local.get $bits))
      (i64.shl (local.get $high) (i64.sub (i64.const 64) (local.get $bits))))
    (i64.shr_u (local.get $high) (local.get $bits)))

  (func $shift_right_sticky (param $low i64) (param $high i64) (param $count i32) (result i64 i64)
    (local $lost i64)
    (if (i32.eqz (local.get $count))
      (then (return (local.get $low) (local.get $high))))
    (if (i32.ge_u (local.get $count) (i32.const 128))
      (then (return (call $sticky (local.get $low) (local.get $high)) (i64.const 0))))
    (local.set $lost
      (call $sticky (call $shift_left (local.get $low) (local.get $high) (i32.sub (i32.const 128) (local.get $count)))))
    (call $shift_right (local.get $low) (local.get $high) (local.get $count))
    (local.set $high) (local.set $low)
    (i64.or (local.get $low) (local.get $lost))
    (local.get $high))

  (func $sticky (param $low i64) (param $high i64) (result i64)
    (i64.extend_i32_u (i64.ne (i64.or (local.get $low) (local.get $high)) (i64.const 0))))

  (func $store (param $address i32) (param $low i64) (param $high i64)
    (i64.store (local.get $address) (local.get $low))
    (i64.store offset=8 (local.get $address) (local.get $high))))
