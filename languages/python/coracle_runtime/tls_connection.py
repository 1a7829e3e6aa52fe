"""A TLS connection with the interface of `_ssl._SSLSocket`, over a socket or over memory buffers.

Like OpenSSL, it reads one record at a time. Callers therefore can wait for the socket whenever `pending` returns 0, and
can continue without TLS after `unwrap`.
"""

import _socket
import contextlib
import ipaddress
import time
import weakref

from . import sockets
from .tls_errors import (
    SSL_ERROR_EOF,
    SSL_ERROR_SSL,
    SSL_ERROR_WANT_READ,
    SSL_ERROR_WANT_WRITE,
    SSL_ERROR_ZERO_RETURN,
    SSLEOFError,
    SSLError,
    SSLWantReadError,
    SSLWantWriteError,
    SSLZeroReturnError,
    from_host,
    unsupported,
)
from .wasi import Err, tls_receive, tls_send

# A record starts with its type, the version, and the length of its content (RFC 8446, section 5.1).
HEADER_BYTES = 5
# The most that the host encrypts in one call.
WRITE_BYTES_MAX = 65536
ATTRIBUTE_NAMES = {
    "1.2.840.113549.1.9.1": "emailAddress",
    "2.5.4.3": "commonName",
    "2.5.4.5": "serialNumber",
    "2.5.4.6": "countryName",
    "2.5.4.7": "localityName",
    "2.5.4.8": "stateOrProvinceName",
    "2.5.4.10": "organizationName",
    "2.5.4.11": "organizationalUnitName",
}
MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]


class Connection:
    session = None
    session_reused = False

    def __init__(self, context, host_session, transport, server_side, server_hostname):
        self.context = context
        self.server_side = server_side
        self.server_hostname = server_hostname
        self.host_session = host_session
        self.transport = transport
        self.is_verified = context.verify_mode != 0
        self.negotiated = None
        self.is_closed = self.is_peer_closed = False
        # The incomplete record, what it and earlier ones contained, and the records that are not sent yet.
        self.record = bytearray()
        self.plaintext = bytearray()
        self.unsent = bytearray()
        # The size of the data in `unsent`, which the caller passes to `write` again.
        self.unconfirmed_bytes = 0
        self.process()

    def do_handshake(self):
        self.flush()
        while not self.negotiated:
            self.receive_record()
            self.flush()

    def read(self, size, buffer=None):
        if buffer is not None:
            buffer = memoryview(buffer).cast("B")
            size = min(size, len(buffer)) if size > 0 else len(buffer)
        if size < 0:
            raise ValueError("invalid size: expected at least 0")
        if not self.negotiated:
            self.do_handshake()
        while size and not self.plaintext and not self.is_peer_closed:
            with contextlib.suppress(SSLWantWriteError):
                self.flush()
            self.receive_record()
        if size and not self.plaintext and self.is_closed:
            raise SSLZeroReturnError(SSL_ERROR_ZERO_RETURN, "the TLS connection is closed")

        data = bytes(self.plaintext[:size])
        del self.plaintext[:size]
        if buffer is None:
            return data
        buffer[: len(data)] = data
        return len(data)

    def write(self, data):
        if self.is_closed:
            raise SSLError(SSL_ERROR_SSL, "failed to write: the TLS connection is shut down")
        if not self.negotiated:
            self.do_handshake()
        data = memoryview(data).cast("B")
        written = 0
        while written < len(data):
            if not self.unconfirmed_bytes:
                chunk = bytes(data[written : written + WRITE_BYTES_MAX])
                tls_send(self.host_session, chunk)
                self.process()
                self.unconfirmed_bytes = len(chunk)
            elif self.unconfirmed_bytes > len(data) - written:
                raise SSLError(SSL_ERROR_SSL, "failed to write: expected the data of the interrupted write")
            try:
                self.flush()
            except SSLWantWriteError:
                if written:
                    break
                raise
            written += self.unconfirmed_bytes
            self.unconfirmed_bytes = 0
        return written

    def shutdown(self):
        if not self.is_closed:
            self.is_closed = True
            self.host_session.close()
            self.process()
        self.flush()
        while not self.is_peer_closed:
            if self.plaintext:
                raise SSLError(SSL_ERROR_SSL, "failed to shut down TLS: the peer sent more data")
            self.receive_record()
        return self.transport.socket()

    def pending(self):
        return len(self.plaintext)

    def version(self):
        return self.negotiated and ("TLSv1.3" if self.negotiated.is_tls13 else "TLSv1.2")

    def cipher(self):
        if not self.negotiated:
            return None
        name = self.negotiated.cipher_suite
        return name, self.version(), 128 if "_128_" in name else 256

    def shared_ciphers(self):
        """rustls does not report what the client offered."""

    def compression(self):
        """rustls has none."""

    def selected_alpn_protocol(self):
        return self.negotiated and self.negotiated.protocol

    def getpeercert(self, binary_form=False):
        if not self.negotiated:
            raise ValueError("the handshake is not complete")
        if not self.negotiated.chain:
            return None
        certificate = self.negotiated.chain[0]
        if binary_form:
            return certificate.der
        return describe(certificate) if self.is_verified else {}

    def get_unverified_chain(self):
        return self.negotiated and [EncodedCertificate(certificate.der) for certificate in self.negotiated.chain]

    def get_verified_chain(self):
        raise unsupported("access to the verified chain")

    def get_channel_binding(self, cb_type):
        raise ValueError(f"unsupported channel binding type {cb_type!r}")

    def verify_client_post_handshake(self):
        raise NotImplementedError("post-handshake authentication is not supported")

    def receive_record(self):
        record = self.record
        while missing := missing_bytes(record):
            data = self.transport.receive(missing)
            if not data:
                raise SSLEOFError(SSL_ERROR_EOF, "EOF occurred in violation of protocol")
            record += data
            # The host rejects the header of another protocol, whose content might never arrive.
            if len(record) == HEADER_BYTES and (record[1] != 3 or missing_bytes(record) > 1 << 15):
                break
        tls_receive(self.host_session, bytes(record))
        record.clear()
        self.process()

    def process(self):
        try:
            output = self.host_session.process()
        except Err as error:
            with contextlib.suppress(Err, OSError):
                self.unsent += self.host_session.process().ciphertext
                self.flush()
            raise from_host(error) from None
        self.plaintext += output.plaintext
        self.unsent += output.ciphertext
        self.is_peer_closed = output.is_closed
        if not (self.negotiated or output.is_handshaking):
            self.negotiated = self.host_session.negotiated()

    def flush(self):
        while self.unsent:
            del self.unsent[: self.transport.send(self.unsent)]


def missing_bytes(record):
    if len(record) < HEADER_BYTES:
        return HEADER_BYTES - len(record)
    return HEADER_BYTES + (record[3] << 8 | record[4]) - len(record)


class SocketTransport:
    """Bypasses the methods of `ssl.SSLSocket`, which owns the connection. The socket's timeout applies."""

    def __init__(self, sock):
        self.socket = weakref.ref(sock)

    def receive(self, size):
        sock = self.socket()
        sockets.wait_readable(sock)
        try:
            return _socket.socket.recv(sock, size)
        except BlockingIOError:
            raise want_read() from None

    def send(self, data):
        try:
            return _socket.socket.send(self.socket(), data)
        except BlockingIOError:
            raise SSLWantWriteError(SSL_ERROR_WANT_WRITE, "the socket is not ready for writing") from None


class MemoryTransport:
    def __init__(self, incoming, outgoing):
        self.incoming = incoming
        self.send = outgoing.write

    def receive(self, size):
        if not (self.incoming.pending or self.incoming.eof):
            raise want_read()
        return self.incoming.read(size)

    def socket(self):
        """There is none."""


def want_read():
    return SSLWantReadError(SSL_ERROR_WANT_READ, "more data from the peer is needed")


class MemoryBIO:
    def __init__(self):
        self._buffer = bytearray()
        self._is_finished = False

    @property
    def pending(self):
        return len(self._buffer)

    @property
    def eof(self):
        return self._is_finished and not self._buffer

    def read(self, size=-1):
        size = len(self._buffer) if size < 0 else size
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def write(self, data):
        if self._is_finished:
            raise SSLError(SSL_ERROR_SSL, "failed to write: write_eof was called")
        size = len(self._buffer)
        self._buffer += data
        return len(self._buffer) - size

    def write_eof(self):
        self._is_finished = True


class EncodedCertificate:
    def __init__(self, der):
        self.der = der

    def public_bytes(self, encoding):
        return self.der


def describe(certificate):
    """Returns the dictionary that the documentation of `SSLSocket.getpeercert` specifies."""
    description = {
        "subject": describe_name(certificate.subject),
        "issuer": describe_name(certificate.issuer),
        "version": certificate.version,
        "serialNumber": certificate.serial_number.hex().upper(),
        "notBefore": describe_time(certificate.not_before),
        "notAfter": describe_time(certificate.not_after),
    }
    names = [("DNS", name) for name in certificate.dns_names]
    addresses = (address for address in certificate.ip_addresses if len(address) in (4, 16))
    names += [("IP Address", str(ipaddress.ip_address(address))) for address in addresses]
    if names:
        description["subjectAltName"] = tuple(names)
    return description


def describe_name(attributes):
    return tuple(((ATTRIBUTE_NAMES.get(oid, oid), value),) for oid, value in attributes)


def describe_time(seconds):
    moment = time.gmtime(seconds)
    return f"{MONTHS[moment.tm_mon - 1]} {moment.tm_mday:2} {time.strftime('%H:%M:%S %Y', moment)} GMT"
