"""Serves a WSGI application (PEP 3333). Calls through the bindings are expensive, so this makes as few as it can."""

import functools
import io
import sys
import traceback
from urllib.parse import unquote

from .wasi import Err, Ok, http

READ_BYTES_MAX = 65536
# Clients choose header names, so only this many conversions are cached.
CACHED_NAMES_MAX = 128
METHODS = {
    getattr(http, "Method_" + name): name.upper()
    for name in ["Get", "Head", "Post", "Put", "Delete", "Connect", "Options", "Trace", "Patch"]
}


def adapt(app):
    def handle(request, response_out):
        body = RequestBody()
        body.request = request
        variables = environ(request, body)
        response = Response(response_out, variables["REQUEST_METHOD"] == "HEAD")
        try:
            chunks = app(variables, response.start)
            try:
                for chunk in chunks:
                    response.write(chunk)
                    if response.is_finished and not response.has_body:
                        break
                response.finish()
            finally:
                if hasattr(chunks, "close"):
                    chunks.close()
        except Disconnected:
            pass
        except BaseException:
            traceback.print_exc()
            response.fail()
        finally:
            drop_body(response)
            drop_body(body)
            request.__exit__(None, None, None)
            body.request, response.is_finished = None, True

    return handle


def environ(request, body):
    method, target = request.method(), request.path_with_query() or "/"
    path, _, query = target.partition("?")
    variables = {
        "REQUEST_METHOD": METHODS.get(type(method)) or method.value,
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote(path, "latin-1") if path.isascii() else unquote(path.encode(), "latin-1"),
        "QUERY_STRING": query if query.isascii() else query.encode().decode("latin-1"),
        "RAW_URI": target,
        "REMOTE_ADDR": "",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.version": (1, 0),
        "wsgi.input": io.BufferedReader(body, 8192),
        "wsgi.input_terminated": True,
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": False,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }
    for name, value in request.headers().entries():
        # A name with an underscore could pose as a header that a proxy sets.
        if "_" not in name:
            key, value = variable_name(name), value.decode("latin-1")
            if key in variables:
                value = variables[key] + ("; " if key == "HTTP_COOKIE" else ",") + value
            variables[key] = value
    # Only the host knows whether this header came from the gateway.
    is_https = variables.get("HTTP_X_FORWARDED_PROTO") != "http" and isinstance(request.scheme(), http.Scheme_Https)
    variables["wsgi.url_scheme"] = "https" if is_https else "http"
    if is_https:
        # Only the gateway's requests have this scheme, and it adds its peer last.
        variables["REMOTE_ADDR"] = variables.get("HTTP_X_FORWARDED_FOR", "").rpartition(",")[2].strip()
    variables["HTTP_HOST"] = authority = request.authority() or "localhost"
    name, colon, port = authority.rpartition(":")
    if not (colon and port.isdigit()):
        name, port = authority, "443" if is_https else "80"
    variables["SERVER_NAME"], variables["SERVER_PORT"] = name, port
    return variables


@functools.lru_cache(CACHED_NAMES_MAX)
def variable_name(header):
    name = header.upper().replace("-", "_")
    return name if name in ("CONTENT_TYPE", "CONTENT_LENGTH") else "HTTP_" + name


class Disconnected(BrokenPipeError):
    """The client no longer reads the response."""


class RequestBody(io.RawIOBase):
    request = body = stream = None

    def readable(self):
        return True

    def readinto(self, buffer):
        if self.request is None:
            raise ValueError("failed to read the request body: the request is complete")
        if self.stream is None:
            self.body = self.request.consume()
            self.stream = self.body.stream()
        try:
            while not (data := self.stream.blocking_read(min(len(buffer), READ_BYTES_MAX))):
                pass
        except Err as error:
            if hasattr(error.value, "value"):
                raise ConnectionError("failed to read the request body") from None
            return 0
        buffer[: len(data)] = data
        return len(data)


class Response:
    def __init__(self, out, is_head):
        self.out, self.is_head, self.is_finished = out, is_head, False
        self.status = self.head = self.body = self.stream = None

    def start(self, status, headers, exc_info=None):
        if exc_info and self.head:
            raise exc_info[1].with_traceback(exc_info[2])
        if self.status and not exc_info:
            raise RuntimeError("start_response was already called")
        code = int(status[:3])
        if code < 200:
            raise ValueError(f"invalid response status {status!r}")
        # `remaining` is what is left of the Content-Length.
        self.headers, self.remaining = [], None
        for name, value in headers:
            if name.lower() == "content-length":
                self.remaining = int(value)
            self.headers.append((name, value.encode("latin-1").strip(b" \t")))
        self.status, self.has_body = code, not self.is_head and code not in (204, 304)
        return self.write

    def write(self, data):
        if type(data) is not bytes:
            data = bytes(memoryview(data))
        if not data or self.is_finished:
            return
        if not self.head:
            self.create_head()
        if not self.has_body:
            return self.finish()
        if self.remaining is not None:
            data = data[: self.remaining]
            self.remaining -= len(data)
        stream = self.stream = self.stream or self.body.write()
        try:
            offset = 0
            while offset < len(data):
                if permitted := stream.check_write():
                    stream.write(data[offset : offset + permitted])
                    offset += permitted
                else:
                    self.send_head()
                    stream.subscribe().block()
            if self.remaining != 0:
                self.send_head()
                stream.blocking_flush()
        except Err:
            raise Disconnected from None
        if self.remaining == 0:
            self.finish()

    def finish(self):
        """A short response is complete before the host sees its head, so that it is sent in one piece."""
        if self.is_finished:
            return
        if not self.head:
            self.create_head()
        drop_stream(self)
        body, self.body, self.is_finished = self.body, None, True
        try:
            http.OutgoingBody.finish(body, None)
        except Err:
            if self.has_body:
                raise ValueError("the response body is shorter than its Content-Length") from None
        self.send_head()

    def fail(self):
        """Once the head is sent, leaving the body unfinished tells the client that it is incomplete."""
        if self.out:
            drop_body(self)
            self.__init__(self.out, self.is_head)
            self.start("500", [("Content-Type", "text/plain"), ("Content-Length", "22")])(b"Internal Server Error\n")

    def create_head(self):
        if not self.status:
            raise RuntimeError("start_response was not called")
        self.head = head = http.OutgoingResponse(permitted_fields(self.headers))
        if self.status != 200:
            head.set_status_code(self.status)
        self.body = head.body()

    def send_head(self):
        if self.out:
            http.ResponseOutparam.set(self.out, Ok(self.head))
            self.out = None


def permitted_fields(headers):
    fields = http.Fields.from_list([])
    for name, value in headers:
        try:
            fields.append(name, value)
        except Err as error:
            # The server sets headers such as Connection itself.
            if not isinstance(error.value, http.HeaderError_Forbidden):
                raise ValueError(f"invalid response header {name!r}") from None
    return fields


def drop_stream(owner):
    if owner.stream:
        owner.stream.__exit__(None, None, None)
        owner.stream = None


def drop_body(owner):
    """WASI requires that a stream is dropped before its body, which the garbage collector does not ensure."""
    if owner.body:
        drop_stream(owner)
        owner.body.__exit__(None, None, None)
        owner.body = None
