"""Stands in for `_ssl`, the native half of the `ssl` module.

The host performs TLS, for HTTPS only. A context records its settings, and `check` rejects those that the host cannot
apply when a connection uses them.
"""

import io
import os
import sys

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
SSL_ERROR_SSL, SSL_ERROR_WANT_READ, SSL_ERROR_WANT_WRITE, SSL_ERROR_EOF = 1, 2, 3, 8
ALERT_DESCRIPTION_HANDSHAKE_FAILURE = 40
HOSTFLAG_NEVER_CHECK_SUBJECT = 32
HAS_SNI = HAS_ECDH = HAS_ALPN = HAS_TLSv1_2 = HAS_TLSv1_3 = True
HAS_NPN = HAS_SSLv2 = HAS_SSLv3 = HAS_TLSv1 = HAS_TLSv1_1 = HAS_PSK = HAS_PHA = False
# urllib3 warns unless this names a recent OpenSSL.
OPENSSL_VERSION = "OpenSSL 3.0.0 (compatible; wasi:http)"
OPENSSL_VERSION_NUMBER = 0x30000000
OPENSSL_VERSION_INFO = _OPENSSL_API_VERSION = (3, 0, 0, 0, 0)
_DEFAULT_CIPHERS = "DEFAULT"

SYSTEM_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
# Libraries load these by default. The container's CAs replace them.
PUBLIC_BUNDLES = (SYSTEM_BUNDLE, "/certifi/cacert.pem", "/botocore/cacert.pem")
CA_HINT = "hint: to trust a private CA, deploy the application with SSL_CERT_FILE set to its certificate file"


class SSLError(OSError):
    __module__ = "ssl"
    library = reason = None


class SSLCertVerificationError(SSLError, ValueError): ...


class SSLEOFError(SSLError): ...


class SSLSyscallError(SSLError): ...


class SSLWantReadError(SSLError): ...


class SSLWantWriteError(SSLError): ...


class SSLZeroReturnError(SSLError): ...


class SSLSession: ...


class MemoryBIO(io.BytesIO): ...


def check(context, host, server_hostname):
    """Raises unless the host's connection to `host` satisfies the context."""
    if context.verify_mode == CERT_NONE:
        unsupported = f"disabled certificate verification\n{CA_HINT}"
    elif (server_hostname or host).lower().strip("[].") != host.lower().strip("[]."):
        unsupported = "a server name that differs from the URL's host"
    elif context.verify_flags & VERIFY_CRL_CHECK_CHAIN:
        unsupported = "certificate revocation lists"
    elif (
        context.protocol not in (PROTOCOL_TLS, PROTOCOL_TLS_CLIENT)
        or context.minimum_version in (PROTO_TLSv1_3, PROTO_MAXIMUM_SUPPORTED)
        or context.maximum_version not in (PROTO_TLSv1_3, PROTO_MAXIMUM_SUPPORTED)
        or context.options & (OP_NO_TLSv1_2 | OP_NO_TLSv1_3)
    ):
        unsupported = "a version range that excludes TLS 1.2 or 1.3"
    else:
        unsupported = context._unsupported
    if unsupported:
        raise SSLError(f"unsupported TLS option: {unsupported}")


def reject_socket(*args, **kwargs):
    raise SSLError("TLS is supported only for HTTPS requests with urllib, urllib3, requests or httpx, without a proxy")


class _SSLContext:
    # `ssl.SSLContext` wraps the descriptors of these attributes.
    __slots__ = ("protocol", "options", "verify_flags", "verify_mode", "minimum_version", "maximum_version")
    post_handshake_auth = sni_callback = _unsupported = None
    _host_flags = HOSTFLAG_NEVER_CHECK_SUBJECT
    _wrap_socket = _wrap_bio = reject_socket

    def __new__(cls, protocol):
        self = super().__new__(cls)
        _SSLContext.protocol.__set__(self, protocol)
        self.options, self.verify_flags = OP_ALL, VERIFY_DEFAULT
        self.minimum_version, self.maximum_version = PROTO_TLSv1_2, PROTO_MAXIMUM_SUPPORTED
        self.check_hostname = protocol == PROTOCOL_TLS_CLIENT
        self.verify_mode = CERT_REQUIRED if self.check_hostname else CERT_NONE
        return self

    def load_verify_locations(self, cafile=None, capath=None, cadata=None):
        path = os.path.abspath(os.fsdecode(cafile or ""))
        trusted = os.environ.get("SSL_CERT_FILE") or SYSTEM_BUNDLE
        if capath or cadata or not (path.endswith(PUBLIC_BUNDLES) or path == os.path.abspath(trusted)):
            self._unsupported = f"custom CA certificates\n{CA_HINT}"

    def load_cert_chain(self, certfile, keyfile=None, password=None):
        self._unsupported = "client certificates"

    def set_ciphers(self, ciphers):
        # urllib3 1.x always sets its default list.
        if ciphers not in (_DEFAULT_CIPHERS, getattr(sys.modules.get("urllib3.util.ssl_"), "DEFAULT_CIPHERS", None)):
            self._unsupported = "custom cipher suites"

    def set_ecdh_curve(self, name):
        self._unsupported = "custom key exchange groups"

    def set_default_verify_paths(self):
        """The host loads them."""

    def _set_alpn_protocols(self, protocols):
        """The host negotiates the HTTP version."""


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
