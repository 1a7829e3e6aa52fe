"""SCRAM-SHA-256 (RFC 5802 and RFC 7677), with tls-server-end-point channel binding (RFC 5929)."""

import hashlib
import hmac
import os
import re
import stringprep
import unicodedata
from base64 import b64decode, b64encode

from . import Error

# The server chooses the count, and the computation blocks the interpreter. A larger count fails the connection.
ITERATIONS_MAX = 1_000_000
DEFAULT_ITERATIONS = 4096
NONCE_BYTES = 18
SALT_BYTES = 16

# GS2 headers. With `NOT_OFFERED`, a server that did offer channel binding detects the downgrade.
BINDING_UNUSED = b"n,,"
BINDING_NOT_OFFERED = b"y,,"
BINDING_USED = b"p=tls-server-end-point,,"

SERVER_FIRST = re.compile(rb"r=([^,]+),s=([^,]+),i=([0-9]{1,10})")

# The hash function for each DER-encoded object identifier. RFC 5929 replaces MD5 and SHA-1 with SHA-256.
HASHES = {
    # RSA signatures.
    "2a864886f70d010104": "sha256",
    "2a864886f70d010105": "sha256",
    "2a864886f70d01010b": "sha256",
    "2a864886f70d01010c": "sha384",
    "2a864886f70d01010d": "sha512",
    "2a864886f70d01010e": "sha224",
    # ECDSA signatures.
    "2a8648ce3d0401": "sha256",
    "2a8648ce3d040301": "sha224",
    "2a8648ce3d040302": "sha256",
    "2a8648ce3d040303": "sha384",
    "2a8648ce3d040304": "sha512",
    # Hash functions in the parameters of an RSA-PSS signature.
    "608648016503040201": "sha256",
    "608648016503040202": "sha384",
    "608648016503040203": "sha512",
}
RSA_PSS = "2a864886f70d01010a"

PROHIBITED = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


class Exchange:
    """The client's side of one authentication. PostgreSQL ignores `user`, since the startup message has it."""

    def __init__(self, password, header, binding=b"", user=b"", nonce=None):
        self.password = password
        self.header = header
        self.binding = binding
        self.nonce = nonce or b64encode(os.urandom(NONCE_BYTES))
        self.first_bare = b"n=%s,r=%s" % (user, self.nonce)
        self.server_signature = None

    def client_first(self):
        return self.header + self.first_bare

    def client_final(self, server_first):
        match = SERVER_FIRST.fullmatch(server_first)
        if not match or self.server_signature:
            raise Error("invalid SCRAM message from the server")
        nonce, salt, iterations = match.groups()
        if not nonce.startswith(self.nonce):
            raise Error("invalid SCRAM nonce from the server")
        if not 0 < int(iterations) <= ITERATIONS_MAX:
            raise Error(f"invalid SCRAM iteration count {int(iterations)}: expected 1 to {ITERATIONS_MAX}")

        client_key, server_key = derive_keys(self.password, b64decode(salt, validate=True), int(iterations))
        without_proof = b"c=%s,r=%s" % (b64encode(self.header + self.binding), nonce)
        transcript = b",".join((self.first_bare, server_first, without_proof))
        self.server_signature = sign(server_key, transcript)

        signature = sign(hashlib.sha256(client_key).digest(), transcript)
        proof = bytes(left ^ right for left, right in zip(client_key, signature, strict=True))
        return without_proof + b",p=" + b64encode(proof)

    def verify(self, server_final):
        if not self.server_signature or not hmac.compare_digest(server_final, b"v=" + b64encode(self.server_signature)):
            raise Error("invalid SCRAM signature from the server")


def verifier(password):
    """Returns the form of a password that `ALTER ROLE` accepts and the server stores."""
    salt = os.urandom(SALT_BYTES)
    client_key, server_key = derive_keys(password, salt, DEFAULT_ITERATIONS)
    stored_key = hashlib.sha256(client_key).digest()
    return b"SCRAM-SHA-256$%d:%s$%s:%s" % (DEFAULT_ITERATIONS, *map(b64encode, (salt, stored_key, server_key)))


def derive_keys(password, salt, iterations):
    salted = hashlib.pbkdf2_hmac("sha256", saslprep(password), salt, iterations)
    return sign(salted, b"Client Key"), sign(salted, b"Server Key")


def sign(key, message):
    return hmac.digest(key, message, "sha256")


def saslprep(password):
    """Normalizes a password (RFC 4013). PostgreSQL uses one that cannot be normalized as it is."""
    text = password.decode(errors="surrogateescape")
    text = "".join(" " if stringprep.in_table_c12(character) else character for character in text)
    text = "".join(character for character in text if not stringprep.in_table_b1(character))
    if not text or any(is_prohibited(character) for character in text for is_prohibited in PROHIBITED):
        return password

    right_to_left = [stringprep.in_table_d1(character) for character in text]
    if any(right_to_left):
        is_mixed = any(map(stringprep.in_table_d2, text))
        if is_mixed or not right_to_left[0] or not right_to_left[-1]:
            return password
    return unicodedata.normalize("NFKC", text).encode()


def server_end_point(certificate):
    """Hashes a DER certificate with the hash function of its own signature."""
    content, _ = split_der(certificate)
    _, after_signed_part = split_der(content)
    algorithm, _ = split_der(after_signed_part)
    identifier, parameters = split_der(algorithm)
    if identifier.hex() == RSA_PSS:
        # The identifier is inside a sequence, an explicit tag, and another sequence.
        identifier = parameters
        for _ in range(4):
            identifier, _ = split_der(identifier)

    name = HASHES.get(identifier.hex())
    if not name:
        raise Error(
            "failed to use channel binding: unsupported signature algorithm in the server certificate\n"
            "hint: set channel_binding=disable"
        )
    return hashlib.new(name, certificate).digest()


def split_der(data):
    """Returns the content of the first element, and the bytes after it. Truncated input gives truncated output."""
    start = 2
    length = int.from_bytes(data[1:start])
    if length & 0x80:
        start += length & 0x7F
        length = int.from_bytes(data[2:start])
    return data[start : start + length], data[start + length :]
