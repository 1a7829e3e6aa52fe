"""Stands in for `_ssl`, the native half of the `ssl` module. The host's rustls performs TLS: see `coracle:tls`.

A context records its settings, and rejects those that rustls cannot apply.
"""

import base64
import codecs
import functools
import hashlib
import itertools
import os
import re

from .tls_connection import Connection, MemoryBIO, MemoryTransport, SocketTransport  # noqa: F401
from .tls_errors import *  # noqa: F403
from .tls_errors import SSL_ERROR_SSL, SSLError, from_host, unsupported
from .wasi import Err, sessions

# Constants have the values that CPython and OpenSSL give them.
CERT_NONE, CERT_OPTIONAL, CERT_REQUIRED = range(3)
PROTOCOL_TLS, PROTOCOL_TLSv1, PROTOCOL_TLSv1_1, PROTOCOL_TLSv1_2 = range(2, 6)
PROTOCOL_TLS_CLIENT, PROTOCOL_TLS_SERVER = 16, 17
PROTO_MINIMUM_SUPPORTED, PROTO_MAXIMUM_SUPPORTED = -2, -1
PROTO_SSLv3, PROTO_TLSv1, PROTO_TLSv1_1, PROTO_TLSv1_2, PROTO_TLSv1_3 = range(0x300, 0x305)
OP_NO_SSLv2, OP_ALL, OP_NO_TICKET, OP_NO_COMPRESSION, OP_NO_RENEGOTIATION = 0, 0x50, 1 << 14, 1 << 17, 1 << 30
OP_NO_SSLv3, OP_NO_TLSv1, OP_NO_TLSv1_2, OP_NO_TLSv1_1, OP_NO_TLSv1_3 = (1 << bit for bit in range(25, 30))
VERIFY_DEFAULT, VERIFY_CRL_CHECK_LEAF, VERIFY_CRL_CHECK_CHAIN = 0, 4, 12
VERIFY_X509_STRICT, VERIFY_X509_TRUSTED_FIRST, VERIFY_X509_PARTIAL_CHAIN = 1 << 5, 1 << 15, 1 << 19
ALERT_DESCRIPTION_HANDSHAKE_FAILURE = 40
HOSTFLAG_NEVER_CHECK_SUBJECT = 32
ENCODING_DER = 2
HAS_SNI = HAS_ECDH = HAS_ALPN = HAS_TLSv1_2 = HAS_TLSv1_3 = True
HAS_NPN = HAS_SSLv2 = HAS_SSLv3 = HAS_TLSv1 = HAS_TLSv1_1 = HAS_PSK = HAS_PHA = False
# urllib3 warns unless this names a recent OpenSSL.
OPENSSL_VERSION = "OpenSSL 3.0.0 (compatible; rustls)"
OPENSSL_VERSION_NUMBER = 0x30000000
OPENSSL_VERSION_INFO = _OPENSSL_API_VERSION = (3, 0, 0, 0, 0)
_DEFAULT_CIPHERS = "DEFAULT"

SYSTEM_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
# The name that `openssl rehash` gives to the first certificate with a subject hash.
HASHED_NAME = re.compile(r"([0-9a-f]{8})\.0")
DER_UTF8, DER_SEQUENCE, DER_SET, DER_VERSION = 0x0C, 0x30, 0x31, 0xA0
# The string types that OpenSSL normalizes in a name, and their bytes per character. That varies in UTF-8.
DER_TEXT_WIDTHS = {DER_UTF8: None, 0x13: 1, 0x14: 1, 0x16: 1, 0x1A: 1, 0x1C: 4, 0x1E: 2}
# The names in a cipher list that select suites with ECDHE and AES-GCM or ChaCha20, which are all that rustls has.
MODERN_CIPHERS = re.compile(r"(^|[:, ])(@SECLEVEL|ALL|DEFAULT|E?ECDH|HIGH|TLSv1|AES|CHACHA20)")
# Clients often create a context for each connection, so this many files and configurations are cached.
CACHED_MAX = 8


class SSLSession:
    """Sessions are never resumed."""


class _SSLContext:
    # `ssl.SSLContext` wraps the descriptors of these attributes.
    __slots__ = ("protocol", "options", "verify_flags", "minimum_version", "maximum_version")
    post_handshake_auth = sni_callback = _identity = None
    _host_flags = HOSTFLAG_NEVER_CHECK_SUBJECT
    _trusted = _protocols = ()

    def __new__(cls, protocol):
        self = super().__new__(cls)
        _SSLContext.protocol.__set__(self, protocol)
        self.options = OP_ALL
        self.verify_flags = VERIFY_DEFAULT
        self.minimum_version = PROTO_TLSv1_2
        self.maximum_version = PROTO_MAXIMUM_SUPPORTED
        self._check_hostname = protocol == PROTOCOL_TLS_CLIENT
        self._verify_mode = CERT_REQUIRED if self._check_hostname else CERT_NONE
        return self

    @property
    def check_hostname(self):
        return self._check_hostname

    @check_hostname.setter
    def check_hostname(self, value):
        self._check_hostname = bool(value)
        if value and self._verify_mode == CERT_NONE:
            self._verify_mode = CERT_REQUIRED

    @property
    def verify_mode(self):
        return self._verify_mode

    @verify_mode.setter
    def verify_mode(self, value):
        if value not in (CERT_NONE, CERT_OPTIONAL, CERT_REQUIRED):
            raise ValueError(f"invalid verify_mode {value!r}")
        if value == CERT_NONE and self._check_hostname:
            raise ValueError("failed to set verify_mode to CERT_NONE: check_hostname is enabled")
        self._verify_mode = value

    def load_verify_locations(self, cafile=None, capath=None, cadata=None):
        if cafile is None and capath is None and cadata is None:
            raise TypeError("expected at least one of cafile, capath and cadata")
        if cafile is not None:
            self._trust(read_pem(cafile), os.fsdecode(cafile))
        if cadata is not None:
            self._trust(cadata if isinstance(cadata, str) else der_to_pem(bytes(cadata)), "cadata")
        if capath is not None and os.path.isdir(capath):
            for pem in filter(CERTIFICATE.search, trusted_in(os.fsdecode(capath))):
                self._trust(pem, capath)

    def set_default_verify_paths(self):
        path = os.environ.get("SSL_CERT_FILE") or SYSTEM_BUNDLE
        if os.path.isfile(path) and CERTIFICATE.search(read_pem(path)):
            self._trust(read_pem(path), path)
        for directory in os.environ.get("SSL_CERT_DIR", "").split(os.pathsep):
            self.load_verify_locations(capath=directory)

    def get_ca_certs(self, binary_form=False):
        if not binary_form:
            raise NotImplementedError("get_ca_certs requires binary_form=True")
        return [base64.b64decode(body) for pem in self._trusted for body in CERTIFICATE.findall(pem)]

    def cert_store_stats(self):
        count = len(self.get_ca_certs(True))
        return {"x509": count, "x509_ca": count, "crl": 0}

    def load_cert_chain(self, certfile, keyfile=None, password=None):
        identity = "\n".join(read_pem(path) for path in (certfile, keyfile) if path is not None)
        if "ENCRYPTED" in identity:
            raise unsupported("a private key with a password")
        # This reports an invalid or mismatched key now, as OpenSSL does.
        configure(False, sessions.Verification.NONE, (), identity, (), True, True)
        self._identity = identity

    def set_ciphers(self, ciphers):
        if not MODERN_CIPHERS.search(ciphers):
            raise unsupported(f"the cipher list {ciphers!r}, which selects no suite with ECDHE and AES-GCM")

    def set_ecdh_curve(self, name):
        raise unsupported("a custom key exchange group")

    def _set_alpn_protocols(self, encoded):
        protocols = []
        while encoded:
            end = 1 + encoded[0]
            protocols.append(encoded[1:end].decode())
            encoded = encoded[end:]
        self._protocols = tuple(protocols)

    def _wrap_socket(self, sock, server_side, server_hostname=None, *, owner=None, session=None):
        return self._start(SocketTransport(sock), server_side, server_hostname)

    def _wrap_bio(self, incoming, outgoing, server_side, server_hostname=None, *, owner=None, session=None):
        return self._start(MemoryTransport(incoming, outgoing), server_side, server_hostname)

    def _trust(self, pem, source):
        if not CERTIFICATE.search(pem):
            raise SSLError(SSL_ERROR_SSL, f"failed to load CA certificates: {source} contains none")
        if pem not in self._trusted:
            self._trusted += (pem,)

    def _start(self, transport, is_server, server_hostname):
        if self.protocol == (PROTOCOL_TLS_CLIENT if is_server else PROTOCOL_TLS_SERVER):
            raise SSLError(SSL_ERROR_SSL, "the context's protocol is for the other side of a connection")
        if self.verify_flags & VERIFY_CRL_CHECK_CHAIN:
            raise unsupported("certificate revocation lists")
        if is_server and self.sni_callback:
            raise unsupported("sni_callback")
        tls12 = self._allows(PROTO_TLSv1_2, OP_NO_TLSv1_2) and self.protocol not in (PROTOCOL_TLSv1, PROTOCOL_TLSv1_1)
        tls13 = self._allows(PROTO_TLSv1_3, OP_NO_TLSv1_3) and not PROTOCOL_TLSv1 <= self.protocol <= PROTOCOL_TLSv1_2
        if not (tls12 or tls13):
            raise unsupported("a version range that excludes TLS 1.2 and 1.3")

        verification = self._verification(is_server)
        trusted = self._trusted if self._verify_mode != CERT_NONE else ()
        config = configure(bool(is_server), verification, trusted, self._identity, self._protocols, tls12, tls13)
        try:
            session = config.start(server_hostname and server_hostname.removesuffix("."))
        except Err as error:
            raise from_host(error) from None
        return Connection(self, session, transport, bool(is_server), server_hostname)

    def _allows(self, version, option):
        bounds = {PROTO_MINIMUM_SUPPORTED: PROTO_TLSv1_2, PROTO_MAXIMUM_SUPPORTED: PROTO_TLSv1_3}
        minimum = bounds.get(self.minimum_version, self.minimum_version)
        maximum = bounds.get(self.maximum_version, self.maximum_version)
        return minimum <= version <= maximum and not self.options & option

    def _verification(self, is_server):
        if self._verify_mode == CERT_NONE:
            return sessions.Verification.NONE
        if self._check_hostname and not is_server:
            return sessions.Verification.NAME
        return sessions.Verification.OPTIONAL if self._verify_mode == CERT_OPTIONAL else sessions.Verification.CHAIN


@functools.lru_cache(CACHED_MAX)
def configure(is_server, verification, trusted, identity, protocols, tls12, tls13):
    options = sessions.Options(is_server, verification, "\n".join(trusted), identity, list(protocols), tls12, tls13)
    try:
        return sessions.Config.parse(options)
    except Err as error:
        raise from_host(error) from None


def trusted_in(directory):
    """Yields the PEM that OpenSSL finds in a CA directory.

    It looks up a certificate by the hash of its subject, in `HASH.0`, `HASH.1`, and so on, up to the first gap.
    """
    for name in sorted(os.listdir(directory)):
        if match := HASHED_NAME.fullmatch(name):
            paths = (os.path.join(directory, f"{match[1]}.{index}") for index in itertools.count())
            for path in itertools.takewhile(os.path.isfile, paths):
                certificates = CERTIFICATE.finditer(read_pem(path))
                yield from (found[0] for found in certificates if subject_hash(found[1]) == match[1])

    # Linux distributions have a hashed name for each certificate of the bundle, but containers get only the bundle.
    if os.path.abspath(directory) == os.path.dirname(SYSTEM_BUNDLE) and os.path.isfile(SYSTEM_BUNDLE):
        yield read_pem(SYSTEM_BUNDLE)


def subject_hash(body):
    """Computes `openssl x509 -subject_hash` from the Base64 of a certificate. Returns None if that is malformed."""
    try:
        (_, certificate), *_ = split_der(base64.b64decode(body))
        (_, signed), *_ = split_der(certificate)
        # The subject follows an optional version, the serial number, the algorithm, the issuer, and the validity.
        _, subject = [field for field in split_der(signed) if field[0] != DER_VERSION][4]
        parts = (sorted(canonical_attribute(pair) for _, pair in split_der(part)) for _, part in split_der(subject))
        name = b"".join(encode_der(DER_SET, b"".join(attributes)) for attributes in parts)
    except ValueError, IndexError, OverflowError:
        return None
    return hashlib.sha1(name).digest()[3::-1].hex()


def canonical_attribute(pair):
    """Encodes one attribute of a name with its text in UTF-8, in lower case, and without redundant spaces."""
    identifier, (tag, value) = split_der(pair)
    if tag in DER_TEXT_WIDTHS:
        if width := DER_TEXT_WIDTHS[tag]:
            units = (value[start : start + width] for start in range(0, len(value), width))
            value = "".join(chr(int.from_bytes(unit)) for unit in units).encode()
        tag, value = DER_UTF8, b" ".join(value.lower().split())
    return encode_der(DER_SEQUENCE, encode_der(*identifier) + encode_der(tag, value))


def split_der(data):
    """Yields the tag and the content of consecutive DER values."""
    while data:
        tag, length, start = data[0], data[1], 2
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(data[2:start])
        yield tag, data[start : start + length]
        data = data[start + length :]


def encode_der(tag, content):
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes(4).lstrip(b"\0")
    return bytes([tag, 0x80 | len(length)]) + length + content


def read_pem(path):
    status = os.stat(path)
    return read_version(os.path.abspath(path), status.st_ino, status.st_mtime_ns, status.st_size)


@functools.lru_cache(CACHED_MAX)
def read_version(path, *version):
    with open(path, "rb") as file:
        data = file.read()
    # PEM is ASCII, so in UTF-16 every other byte is zero.
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        data = data.replace(b"\0", b"")
    return data.decode("ascii", errors="ignore")


def der_to_pem(data):
    """Converts consecutive certificates, each of which is a sequence with a length of two bytes."""
    pem = ""
    while data.startswith(b"\x30\x82"):
        end = 4 + int.from_bytes(data[2:4])
        pem += f"-----BEGIN CERTIFICATE-----\n{base64.encodebytes(data[:end]).decode()}-----END CERTIFICATE-----\n"
        data = data[end:]
    if data:
        raise SSLError(SSL_ERROR_SSL, "invalid cadata: expected DER certificates")
    return pem


def get_default_verify_paths():
    return "SSL_CERT_FILE", SYSTEM_BUNDLE, "SSL_CERT_DIR", os.path.dirname(SYSTEM_BUNDLE)


def txt2obj(text, name=False):
    """Only defines the members of `ssl.Purpose`."""
    return 0, text, text, text


def RAND_add(data, entropy):
    """The host's generator needs no seed."""


def RAND_status():
    return True


RAND_bytes = os.urandom
nid2obj = txt2obj
