"""One outgoing request over `wasi:http`. Redirects, cookies and decompression remain the job of each library."""

import errno
import socket

from . import tls
from .channels import TIMEOUT_SECONDS_MAX, Channel, Reader, Writer, headers_of, nanoseconds, to_fields
from .wasi import Err, http, outgoing_handler

# WASI does not report when a connection is established. Other timeouts are extended by this, so that an equal
# connect timeout expires first.
CONNECT_MARGIN_SECONDS = 0.05
# The error codes of requests that did not reach the server, with their exceptions.
CONNECT_ERRORS = {
    "ConnectionLimitReached": (OSError, errno.EMFILE, "Too many connections or concurrent requests"),
    "ConnectionRefused": (OSError, errno.ECONNREFUSED, "Connection refused"),
    "ConnectionTimeout": (TimeoutError, "timed out"),
    "DestinationIpProhibited": (OSError, errno.EACCES, "Permission denied"),
    "DestinationIpUnroutable": (OSError, errno.EHOSTUNREACH, "No route to host"),
    "DestinationNotFound": (socket.gaierror, socket.EAI_NONAME, "Name or service not known"),
    "DestinationUnavailable": (OSError, errno.EHOSTUNREACH, "No route to host"),
    "DnsError": (socket.gaierror, socket.EAI_NONAME, "Name or service not known"),
    "DnsTimeout": (socket.gaierror, socket.EAI_AGAIN, "Temporary failure in name resolution"),
    "HttpRequestDenied": (OSError, errno.EACCES, "Permission denied"),
    "TlsAlertReceived": (tls.SSLError, "the server rejected the TLS handshake"),
    "TlsCertificateError": (tls.SSLCertVerificationError, f"certificate verify failed\n{tls.CA_HINT}"),
    "TlsProtocolError": (tls.SSLError, f"TLS handshake or certificate verification failed\n{tls.CA_HINT}"),
}


class Request:
    """The head of a request. The method, target and headers are bytes."""

    def __init__(self, is_https, host, port, method, target, headers):
        if not 0 <= port <= 65535:
            raise ValueError(f"invalid port {port}: expected 0 to 65535")
        self.is_https, self.method, self.target, self.headers = is_https, method, target, headers
        self.named = {name.lower(): value.lower() for name, value in headers}
        self.is_chunked = b"chunked" in self.named.get(b"transfer-encoding", b"")
        self.length = int(self.named.get(b"content-length", 0))
        host = f"[{host.strip('[]')}]" if ":" in host else host if host.isascii() else host.encode("idna").decode()
        self.authority = host if port == (443 if is_https else 80) else f"{host}:{port}"
        self.port = port

    def needs_socket(self):
        """Returns whether `wasi:http` cannot express the request, and raises if a socket cannot either."""
        own = self.authority.lower().encode()
        hosts = {host.removesuffix(b":%d" % self.port).rstrip(b".") for host in (own, self.named.get(b"host", own))}
        if not self.target.startswith(b"/"):
            feature = "a proxy"
        elif len(hosts) > 1:
            feature = "a Host header that differs from the URL"
        elif b"upgrade" in self.named:
            feature = "an Upgrade header"
        else:
            return False
        if self.is_https:
            raise connect_error(tls.SSLError(f"HTTPS requests with {feature} are not supported"))
        return True


class Exchange:
    """A request in flight. Invalid requests raise `ValueError`, and all other failures `OSError`."""

    def __init__(self, request, connect_timeout, wait):
        self.wait, self.reader, self.status, self.headers = wait, None, None, None
        headers = [header for header in request.headers if header[0].lower() not in (b"host", b"connection")]
        outgoing, options = http.OutgoingRequest(to_fields(headers)), http.RequestOptions()
        try:
            outgoing.set_method(http.Method_Other(request.method.decode()))
            outgoing.set_scheme(http.Scheme_Https() if request.is_https else http.Scheme_Http())
            outgoing.set_authority(request.authority)
            outgoing.set_path_with_query(request.target.decode())
            self.writer = Writer(outgoing) if request.is_chunked or request.length else None
        except Err:
            raise ValueError(f"invalid method, URL or Content-Length in request to {request.authority}") from None
        try:
            if connect_timeout is not None:
                options.set_connect_timeout(nanoseconds(connect_timeout))
            # The host would count the upload toward this timeout, so `receive` applies it.
            options.set_first_byte_timeout(nanoseconds(TIMEOUT_SECONDS_MAX))
            self.pending = Channel(outgoing_handler.handle(outgoing, options))
        except Err as error:
            raise to_exception(error.value) from None

    async def write(self, data, timeout):
        """Raises `BrokenPipeError` if the server has responded without reading the whole body."""
        try:
            await self.writer.write(data, self.wait, extend(timeout))
        except BrokenPipeError:
            pass
        else:
            return
        self.writer.close()
        self.writer = None
        await self.receive(timeout)
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    def finish(self):
        writer, self.writer = self.writer, None
        if writer and not writer.finish():
            raise ValueError("the body is shorter than its Content-Length")

    async def receive(self, timeout):
        """Waits for `status`, `headers` and `reader`."""
        while self.reader is None:
            self.pending.check_open()
            await self.wait(self.pending, extend(timeout))
            self.pending.check_open()
            if result := self.pending.source.get():
                self.pending.close()
                if isinstance(result.value, Err):
                    raise to_exception(result.value.value)
                with result.value.value as response:
                    self.status, self.headers, self.reader = response.status(), headers_of(response), Reader(response)

    def close(self):
        for channel in filter(None, (self.writer, self.pending, self.reader)):
            channel.close()


def extend(timeout):
    return timeout and timeout + CONNECT_MARGIN_SECONDS


def to_exception(code):
    name = type(code).__name__.removeprefix("ErrorCode_")
    if name in CONNECT_ERRORS:
        kind, *arguments = CONNECT_ERRORS[name]
        return connect_error(kind(*arguments))
    if name.endswith("Timeout"):
        return TimeoutError("timed out")
    return ConnectionError(f"HTTP request failed: {getattr(code, 'value', None) or name}")


def connect_error(error):
    """Marks an error that libraries expect while they connect, although it occurs later."""
    error.is_connect_error = True
    return error


def is_connect_error(error):
    return hasattr(error, "is_connect_error")
