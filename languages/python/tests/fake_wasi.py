"""An in-memory replacement for the parts of `coracle_runtime.wasi` that the WSGI server uses."""

import io
from contextlib import nullcontext
from dataclasses import dataclass
from types import SimpleNamespace

# Small enough that every body takes several reads or writes.
CHUNK_BYTES = 4


@dataclass
class Ok:
    value: object


@dataclass
class Err(Exception):
    value: object


class Fields:
    def __init__(self, pairs):
        self.pairs = list(pairs)

    @classmethod
    def from_list(cls, pairs):
        return cls(pairs)

    def entries(self):
        return self.pairs

    def append(self, name, value):
        if name.lower() == "connection":
            raise Err(http.HeaderError_Forbidden())
        if b"\n" in value:
            raise Err(http.HeaderError_InvalidSyntax())
        self.pairs.append((name, value))


class Stream(nullcontext):
    def __init__(self, content=b""):
        self.buffer = io.BytesIO(content)

    def blocking_read(self, size):
        if data := self.buffer.read(min(size, CHUNK_BYTES)):
            return data
        raise Err("closed")

    def check_write(self):
        return CHUNK_BYTES

    def write(self, data):
        assert len(data) <= CHUNK_BYTES
        self.buffer.write(data)

    def blocking_flush(self):
        pass


class Body(nullcontext):
    def __init__(self, content=b""):
        self._stream = Stream(content)
        self.is_finished = False

    def stream(self):
        return self._stream

    write = stream

    def finish(self, trailers):
        self.is_finished = True


class IncomingRequest(nullcontext):
    def __init__(self, target="/", method="Get", scheme="Http", authority="shop.test", headers=(), body=b""):
        self.method = getattr(http, f"Method_{method}")
        self.scheme = getattr(http, f"Scheme_{scheme}")
        self.path_with_query = lambda: target
        self.authority = lambda: authority
        self.headers = lambda: Fields(headers)
        self.consume = lambda: Body(body)


class OutgoingResponse:
    def __init__(self, fields):
        self.headers = dict(fields.entries())
        self.status = 200
        self._body = Body()

    def set_status_code(self, status):
        self.status = status

    def body(self):
        return self._body

    @property
    def content(self):
        return self._body.stream().buffer.getvalue()


class ResponseOutparam:
    response = None

    def set(self, result):
        assert self.response is None
        self.response = result.value


def variant(name, *cases):
    return {f"{name}_{case}": type(case, (), {}) for case in cases}


http = SimpleNamespace(
    Fields=Fields,
    OutgoingBody=Body,
    OutgoingResponse=OutgoingResponse,
    ResponseOutparam=ResponseOutparam,
    **variant("HeaderError", "Forbidden", "InvalidSyntax"),
    **variant("Method", "Get", "Head", "Post", "Put", "Delete", "Connect", "Options", "Trace", "Patch"),
    **variant("Scheme", "Http", "Https"),
)
cli_exit = lifecycle = sessions = tls_receive = tls_send = None
