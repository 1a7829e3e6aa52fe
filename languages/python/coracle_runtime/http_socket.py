"""Connects `http.client`, and with it urllib, urllib3 and requests, to `wasi:http`.

These libraries get an object in place of their socket that translates HTTP/1.1, so all their own logic still applies.
"""

import contextlib
import errno
import functools
import io
import socket

from . import tls
from .channels import block, complete
from .http_client import Exchange, Request, is_connect_error


def patch_http_client(client):
    initialize = client.HTTPConnection.__init__

    @functools.wraps(initialize)
    def __init__(self, *args, **kwargs):
        initialize(self, *args, **kwargs)
        if not self.source_address:
            self._create_connection = lambda address, timeout, _: HttpSocket(address, timeout)

    client.HTTPConnection.__init__ = __init__


def patch_ssl(ssl):
    def wrap_socket(self, sock, *args, server_hostname=None, **kwargs):
        if not isinstance(sock, HttpSocket) or sock.raw:
            tls.reject_socket()
        tls.check(self, sock.address[0], server_hostname)
        sock.is_https = True
        return sock

    ssl.SSLContext.wrap_socket = wrap_socket


def patch_urllib(request):
    do_open = request.AbstractHTTPHandler.do_open

    @functools.wraps(do_open)
    def open_with_url_errors(*args, **kwargs):
        try:
            return do_open(*args, **kwargs)
        except OSError as error:
            if is_connect_error(error):
                raise request.URLError(error) from error
            raise

    request.AbstractHTTPHandler.do_open = open_with_url_errors


def patch_urllib3(module):
    from urllib3 import exceptions

    def translate(connection, error):
        if isinstance(error, TimeoutError):
            return exceptions.ConnectTimeoutError(connection, f"Connection to {connection.host} timed out.")
        if isinstance(error, socket.gaierror) and hasattr(exceptions, "NameResolutionError"):
            return exceptions.NameResolutionError(connection.host, connection, error)
        return exceptions.NewConnectionError(connection, f"Failed to establish a new connection: {error}")

    def _new_conn(self):
        if self.source_address or self.proxy:
            return connect(self)
        return HttpSocket((self._dns_host, self.port), self.timeout, functools.partial(translate, self))

    connect, module.HTTPConnection._new_conn = module.HTTPConnection._new_conn, _new_conn


def patch_urllib3_wait(module):
    """Libraries use this to detect closed connections and `100 Continue`, both of which the host handles."""

    def wait_for_read(sock, timeout=None):
        raw = sock.raw if isinstance(sock, HttpSocket) else sock
        return raw is not None and wait(raw, timeout)

    wait, module.wait_for_read = module.wait_for_read, wait_for_read


class HttpSocket:
    def __init__(self, address, timeout, translate=None):
        self.address, self.translate, self.is_https = address, translate, False
        self.timeout = timeout if isinstance(timeout, int | float | None) else socket.getdefaulttimeout()
        # A real socket, once a request needed one.
        self.raw = None
        self.exchange, self.is_chunked, self.is_head = None, False, False
        # The bytes that are missing from the body or its current chunk, and the incomplete line after a chunk.
        self.remaining, self.line = 0, b""

    def sendall(self, data):
        data = memoryview(data).cast("B")
        with self.errors():
            if not (self.exchange or self.raw):
                data = self.start(bytes(data))
            if self.raw:
                return self.raw.sendall(data)
            while data and self.exchange.writer:
                data = self.send_content(data) if self.remaining else self.read_chunk_size(data)

    def start(self, data):
        """Sends the head, which `http.client` writes at once. Returns what remains to be sent."""
        head, _, body = data.partition(b"\r\n\r\n")
        first, *lines = head.replace(b"\r\n\t", b" ").replace(b"\r\n ", b" ").split(b"\r\n")
        method, target, _ = first.split(b" ")
        headers = [(name, value.strip()) for name, _, value in (line.partition(b":") for line in lines)]
        request = Request(self.is_https, *self.address, method, target, headers)
        if request.needs_socket():
            self.raw = socket.create_connection(self.address, self.timeout)
            return data
        self.exchange, self.is_chunked = Exchange(request, self.timeout, block), request.is_chunked
        self.remaining, self.line = 0 if request.is_chunked else request.length, b""
        self.is_head = method == b"HEAD"
        return memoryview(body)

    def send_content(self, data):
        content = data[: self.remaining]
        complete(self.exchange.write(content, self.timeout))
        self.remaining -= len(content)
        if not (self.remaining or self.is_chunked):
            self.exchange.finish()
        return data[len(content) :]

    def read_chunk_size(self, data):
        part, newline, _ = bytes(data[:32]).partition(b"\n")
        self.line += part
        if newline and self.line.strip():
            self.remaining, self.line = int(self.line.partition(b";")[0], 16), b""
            if not self.remaining:
                self.exchange.finish()
        return data[len(part) + len(newline) :]

    def makefile(self, *args, **kwargs):
        if self.raw:
            return self.raw.makefile(*args, **kwargs)
        if not self.exchange:
            raise OSError(errno.ENOTCONN, "Socket is not connected")
        exchange, self.exchange = self.exchange, None
        return io.BufferedReader(ResponseFile(self, exchange))

    @contextlib.contextmanager
    def errors(self):
        try:
            yield
        except OSError as error:
            if self.translate and is_connect_error(error) and not isinstance(error, tls.SSLError):
                raise self.translate(error) from error
            raise

    def settimeout(self, timeout):
        self.timeout = timeout
        if self.raw:
            self.raw.settimeout(timeout)

    def gettimeout(self):
        return self.timeout

    def setsockopt(self, *option):
        """`http.client` sets TCP_NODELAY. The connection and its options belong to the host."""

    def getpeercert(self, binary_form=False):
        """Returns the name that the host verifies, for libraries that match it again."""
        if binary_form:
            raise tls.SSLError("unsupported TLS option: access to the server certificate")
        host = self.address[0].strip("[].")
        return {"subjectAltName": (("IP Address" if ":" in host or host.replace(".", "").isdigit() else "DNS", host),)}

    def close(self):
        for resource in filter(None, (self.raw, self.exchange)):
            resource.close()
        self.exchange = None


class ResponseFile(io.RawIOBase):
    """A response in the format of HTTP/1.1."""

    def __init__(self, sock, exchange):
        self.exchange, self.parts, self.part = exchange, encode_response(sock, exchange), b""

    def readable(self):
        return True

    def readinto(self, buffer):
        # A generator stops after an exception, which must not look like the end of the body.
        parts, self.parts = self.parts, None
        if parts is None:
            raise OSError("cannot read from a response that failed or timed out")
        part = self.part or memoryview(next(parts, b""))
        size = min(len(buffer), len(part))
        buffer[:size], self.part, self.parts = part[:size], part[size:], parts
        return size

    def close(self):
        self.exchange.close()
        super().close()


def encode_response(sock, exchange):
    from http.client import responses

    with sock.errors():
        complete(exchange.receive(sock.timeout))
    status, headers = exchange.status, exchange.headers
    # Libraries deliver chunks as they arrive, and notice if the last one is missing.
    is_chunked = not sock.is_head and status not in (204, 304) and b"content-length" not in dict(headers)
    if is_chunked:
        headers.append((b"transfer-encoding", b"chunked"))
    lines = b"".join(b"%s: %s\r\n" % (name.title(), value) for name, value in headers)
    yield b"HTTP/1.1 %d %s\r\n%s\r\n" % (status, responses.get(status, "").encode(), lines)
    with contextlib.suppress(ConnectionResetError):
        while data := complete(exchange.reader.read(block, sock.timeout)):
            yield b"%x\r\n%s\r\n" % (len(data), data) if is_chunked else data
        if is_chunked:
            yield b"0\r\n\r\n"
