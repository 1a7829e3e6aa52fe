"""Compares password hashes with known answers from CPython, where these checks also pass."""

import hashlib

from werkzeug.security import check_password_hash

PBKDF2_ENDINGS = {
    "sha1": "ad7eae9d9e10aa061224034fed48d03f",
    "sha256": "2f8128f6266b4a03264d2a0460b7dcb3",
    "sha384": "06edb93b5b809efaa9678b635ce513e0",
    "sha512": "0241d5ab69305e7b64eceeb8d834cfec",
}
WERKZEUG_DEFAULT = (
    "scrypt:32768:8:1$salt$fe2c14d42965d292019755b7f7afade5854120d07806951a23ee52c8e8116aea"
    "a01a2b564ae166926c584cee9b6173c243061463ba23a7147a2459b179fc9c4c"
)


def check():
    for name, ending in PBKDF2_ENDINGS.items():
        assert hashlib.pbkdf2_hmac(name, bytearray(b"password"), b"salt", 1000).hex().endswith(ending), name
    assert hashlib.scrypt(b"", salt=b"", n=16, r=1, p=1, dklen=4).hex() == "77d65762"
    assert check_password_hash(WERKZEUG_DEFAULT, "secret")
    raises(TypeError, hashlib.pbkdf2_hmac, "sha256", "text", b"", 1)
    raises(TypeError, hashlib.pbkdf2_hmac, "sha256", b"", b"", 1.0)
    raises(ValueError, hashlib.pbkdf2_hmac, "sha256", b"", b"", -1)
    raises(ValueError, hashlib.pbkdf2_hmac, "unknown", b"", b"", 1)
    raises(ValueError, hashlib.scrypt, b"", salt=b"", n=3, r=1, p=1)
    raises(ValueError, hashlib.scrypt, b"", salt=b"", n=32768, r=8, p=1)
    return "ok"


def raises(error, function, *arguments, **keywords):
    try:
        function(*arguments, **keywords)
    except error:
        return
    raise AssertionError(f"expected {error.__name__} for {arguments} {keywords}")
