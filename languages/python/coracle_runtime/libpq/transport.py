"""A non-blocking TCP connection with optional TLS.

TLS runs on memory buffers, and `receive` decrypts all that it reads. No data is therefore hidden from psycopg, which
waits for the socket itself. Generators yield `READING` or `WRITING` when the caller must wait for the socket.
"""

import contextlib
import errno
import os
import select
import socket
import ssl

from . import Error

# Values of libpq's PostgresPollingStatusType.
READING = 1
WRITING = 2

# The most that one call reads, writes or encrypts.
CHUNK_BYTES = 64 << 10
ALPN_PROTOCOL = "postgresql"
# Applications search error messages for libpq's wording.
CLOSED = "server closed the connection unexpectedly"
TCP_OPTIONS = {
    "keepalives_idle": "TCP_KEEPIDLE",
    "keepalives_interval": "TCP_KEEPINTVL",
    "keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}


class Transport:
    def __init__(self):
        self.socket = None
        self.tls = None
        self.output = bytearray()
        # Bytes that are ready for the socket. Without TLS, this is `output`.
        self.wire = self.output
        # Reported only when there is nothing left to read, because the server's last message can explain it.
        self.failure = None

    def connect(self, address, port, settings):
        try:
            self.socket = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
            self.socket.setblocking(False)
            self.configure(settings)
            code = self.socket.connect_ex((address, port))
            if code in (0, errno.EINPROGRESS, errno.EAGAIN):
                # psycopg always starts by waiting until the socket is writable.
                yield WRITING
                while not self.wait(select.POLLOUT, 0):
                    yield WRITING
                code = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        except OSError as error:
            raise Error(error.strerror or str(error)) from None
        if code:
            raise Error(os.strerror(code))

    def configure(self, settings):
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if settings.integer("keepalives", default=1):
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for keyword, name in TCP_OPTIONS.items():
            if settings.integer(keyword) <= 0:
                continue
            try:
                self.socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), settings.integer(keyword))
            except AttributeError, OSError:
                raise Error(f'connection option "{keyword}" is not supported in Coracle') from None

    def start_tls(self, context, server_name):
        self.tls_input = ssl.MemoryBIO()
        self.tls_output = ssl.MemoryBIO()
        self.wire = bytearray()
        try:
            self.tls = context.wrap_bio(self.tls_input, self.tls_output, server_hostname=server_name)
            while not self.advance_handshake():
                yield from self.drain()
                yield READING
                self.tls_input.write(self.read_socket())
        except (OSError, ValueError) as error:
            raise Error(f"SSL error: {error}") from None

    def advance_handshake(self):
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def drain(self):
        while not self.flush():
            yield WRITING

    def flush(self):
        """Sends as much of `output` as the socket accepts. Returns whether nothing remains."""
        try:
            while not self.failure:
                if self.tls and not self.wire:
                    self.encrypt()
                if not self.wire:
                    return True
                sent = self.socket.send(self.wire[:CHUNK_BYTES])
                del self.wire[:sent]
        except BlockingIOError:
            return False
        except OSError as error:
            self.failure = f"{CLOSED}: {error}"
        self.output.clear()
        return True

    def encrypt(self):
        if self.output:
            accepted = self.tls.write(self.output[:CHUNK_BYTES])
            del self.output[:accepted]
        self.wire += self.tls_output.read()

    def receive(self):
        """Returns the bytes that have arrived, which can be none. Raises `Error` at the end of the stream."""
        data = self.read_socket()
        if self.tls and data:
            data = self.decrypt(data)
        elif not data and self.failure:
            raise Error(self.failure)
        return data

    def read_socket(self):
        try:
            data = self.socket.recv(CHUNK_BYTES)
        except BlockingIOError:
            return b""
        except OSError as error:
            raise Error(f"{CLOSED}: {error}") from None
        if not data:
            raise Error(self.failure or CLOSED)
        return data

    def decrypt(self, data):
        self.tls_input.write(data)
        chunks = []
        try:
            while chunk := self.tls.read(CHUNK_BYTES):
                chunks.append(chunk)
            self.failure = CLOSED
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.failure = CLOSED
        except ssl.SSLError as error:
            # The socket can stay open, so a later call might never happen.
            raise Error(f"SSL error: {error}") from None

        if self.failure and not chunks:
            raise Error(self.failure)
        return b"".join(chunks)

    def wait(self, events, seconds=None):
        """Blocks until the socket is ready or has failed. Returns False after the timeout."""
        poll = select.poll()
        poll.register(self.socket, events)
        return bool(poll.poll(None if seconds is None else max(0, seconds * 1000)))

    def close(self):
        if self.tls and self.socket:
            # Without close_notify, the server logs an error.
            with contextlib.suppress(OSError):
                self.tls.unwrap()
            self.flush()
        if self.socket:
            self.socket.close()
        self.socket = None
        self.tls = None


def tls_context(settings):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols([ALPN_PROTOCOL])
    context.check_hostname = settings["sslmode"] == "verify-full"
    if settings["ssl_min_protocol_version"] == "TLSv1.3":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if settings["ssl_max_protocol_version"] == "TLSv1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2

    # As in libpq, a CA file enables verification in every mode.
    roots = settings["sslrootcert"] or default_file("root.crt")
    try:
        if roots == "system":
            context.load_default_certs()
        elif roots:
            context.load_verify_locations(roots)
        elif settings["sslmode"].startswith("verify-"):
            raise Error(
                "failed to verify the server: no root certificate file\n"
                "hint: set sslrootcert to a CA file, or to `system` for the CAs that the container trusts"
            )
        else:
            context.verify_mode = ssl.CERT_NONE
    except OSError as error:
        raise Error(f'failed to load root certificate file "{roots}": {error}') from None

    certificate = settings["sslcert"] or default_file("postgresql.crt")
    if certificate and settings["sslcertmode"] != "disable":
        key = settings["sslkey"] or default_file("postgresql.key")
        try:
            context.load_cert_chain(certificate, key, settings["sslpassword"] or None)
        except (OSError, ValueError, NotImplementedError) as error:
            raise Error(f'failed to load client certificate "{certificate}": {error}') from None
    return context


def default_file(name):
    path = os.path.expanduser(f"~/.postgresql/{name}")
    return path if os.path.exists(path) else None
