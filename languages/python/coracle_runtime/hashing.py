"""Adds the password hashes that `hashlib` lacks without OpenSSL. The host computes them."""

import hashlib
import operator

from componentize_py_types import Err
from wit_world.imports import primitives

# OpenSSL's default.
_SCRYPT_MAXMEM = 32 << 20


def install():
    for function in (pbkdf2_hmac, scrypt):
        setattr(hashlib, function.__name__, function)
    hashlib.__all__ += ("pbkdf2_hmac",)


def pbkdf2_hmac(hash_name, password, salt, iterations, dklen=None):
    name = str.upper(hash_name).replace("-", "")
    if name not in primitives.Hash.__members__:
        raise ValueError(f"unsupported hash type {hash_name}: expected sha1, sha256, sha384, or sha512")
    if dklen is None:
        dklen = hashlib.new(name.lower()).digest_size
    numbers = _positive(iterations=iterations, dklen=dklen)
    return _call(primitives.pbkdf2, primitives.Hash[name], _bytes(password), _bytes(salt), *numbers)


def scrypt(password, *, salt, n, r, p, maxmem=0, dklen=64):
    n, r, p, dklen = _positive(n=n, r=r, p=p, dklen=dklen)
    needed = 128 * r * (n + p + 2)
    if needed > (operator.index(maxmem) or _SCRYPT_MAXMEM):
        raise ValueError(f"memory limit exceeded: maxmem must be at least {needed}")
    return _call(primitives.scrypt, _bytes(password), _bytes(salt), n, r, p, dklen)


# The bindings trap on an argument of the wrong type or range, so these two raise an exception first.
def _bytes(value):
    return memoryview(value).tobytes()


def _positive(**numbers):
    for name, value in numbers.items():
        value = operator.index(value)
        if not 0 < value < 1 << 31:
            raise ValueError(f"invalid {name}: expected a positive integer below 2**31")
        yield value


def _call(function, *arguments):
    try:
        return function(*arguments)
    except Err as error:
        raise ValueError(error.value.value) from None
