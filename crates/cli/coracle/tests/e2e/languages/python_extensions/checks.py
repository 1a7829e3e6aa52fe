"""Calls the functions whose ABI differs between Emscripten and WASI, through the real packages."""

import operator
import random
from datetime import UTC, datetime, timedelta
from fractions import Fraction

import numpy as np
import pydantic

SIGNIFICAND_BITS = 113


def check_clocks():
    now = datetime.now(UTC)
    past = pydantic.TypeAdapter(pydantic.PastDatetime)
    future = pydantic.TypeAdapter(pydantic.FutureDatetime)
    past.validate_python(now - timedelta(minutes=1))
    future.validate_python(now + timedelta(minutes=10))

    # This calls `localtime_r`.
    local = np.datetime_as_string(np.datetime64("2024-02-29T12:34"), timezone="local")
    assert local == "2024-02-29T12:34+0000", local


def check_each_library():
    assert np.allclose(np.linalg.solve([[2, 1], [1, 3]], [3, 5]), [0.8, 1.4])
    assert np.allclose(np.fft.fft([1, 2, 3, 4]), [10, -2 + 2j, -2, -2 - 2j])
    # These are the values on Linux. The generator multiplies 128-bit integers.
    assert np.random.default_rng(42).integers(1000, size=3).tolist() == [89, 773, 654]


def check_shared_variables():
    """One library sets a floating-point flag, and another reads it."""
    try:
        np.linalg.inv(np.zeros((2, 2)))
    except np.linalg.LinAlgError:
        return
    raise AssertionError("inverted a singular matrix")


def check_array_files():
    np.save("/tmp/array.npy", np.arange(3))
    assert np.load("/tmp/array.npy").tolist() == [0, 1, 2]


def check_long_double_formatting():
    # Only the legacy mode passes a long double to `snprintf`.
    with np.printoptions(legacy="1.13"):
        assert str(np.longdouble(2.5)) == "2.5"


def check_long_double_arithmetic():
    generator = random.Random(0)

    def sample():
        value = np.longdouble(generator.uniform(-1, 1)) / 3
        return np.ldexp(value, generator.randrange(-70, 70))

    for _ in range(300):
        a = sample()
        b = sample()
        for operation in (operator.add, operator.sub, operator.mul, operator.truediv):
            assert exact(operation(a, b)) == rounded(operation(exact(a), exact(b))), (operation, a, b)
        assert (a < b) == (exact(a) < exact(b)), (a, b)
        assert float(a) == float(exact(a)), a

    zero = np.longdouble(0)
    limits = np.finfo(np.longdouble)
    with np.errstate(all="ignore"):
        assert np.isnan(zero / zero)
        assert np.isposinf(limits.max * 2)
        assert limits.smallest_subnormal / 2 == 0
        assert limits.smallest_subnormal * 3 / 2 == limits.smallest_subnormal * 2


def exact(value):
    """Decodes the bytes, so that the expected results do not depend on the arithmetic under test."""
    bits = int.from_bytes(value.tobytes(), "little")
    significand = (1 << 112) | (bits & ((1 << 112) - 1))
    exponent = ((bits >> 112) & 0x7FFF) - 16383 - 112
    return (-1) ** (bits >> 127) * significand * Fraction(2) ** exponent


def rounded(value):
    unit = Fraction(2) ** (abs(value.numerator).bit_length() - value.denominator.bit_length() - SIGNIFICAND_BITS)
    if abs(value / unit) >= 2**SIGNIFICAND_BITS:
        unit *= 2
    return round(value / unit) * unit


if __name__ == "__main__":
    check_clocks()
    check_each_library()
    check_shared_variables()
    check_array_files()
    check_long_double_formatting()
    check_long_double_arithmetic()
    print("ok")
