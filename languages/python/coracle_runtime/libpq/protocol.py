"""Encodes and decodes the messages of PostgreSQL's frontend/backend protocol, version 3.0.

Decoders raise one of `MALFORMED` for an invalid message.
"""

import struct
from typing import NamedTuple

from . import Error

MALFORMED = (struct.error, ValueError)

HEADER = struct.Struct("!cI")
UINT16 = struct.Struct("!H")
INT32 = struct.Struct("!i")
COLUMN = struct.Struct("!IhIhih")
NULL = INT32.pack(-1)

PROTOCOL_VERSION = 3 << 16
SSL_REQUEST = struct.pack("!II", 8, 80877103)
CANCEL_REQUEST_CODE = 80877102
# The protocol counts parameters in 16 bits.
PARAMETERS_MAX = 65535
# A longer message closes the connection. Memory is allocated as bytes arrive, never because of a declared length.
SHORT_MESSAGE_BYTES_MAX = 64 << 10
# PostgreSQL's own limit. It applies, after authentication, to the types that can contain user data.
LONG_MESSAGE_BYTES_MAX = 1 << 30
LONG_MESSAGES = b"DdTtENA"


class Column(NamedTuple):
    """The order is that of psycopg's `PGresAttDesc`."""

    name: bytes | None = None
    table: int = 0
    position: int = 0
    format: int = 0
    type: int = 0
    size: int = 0
    modifier: int = 0


class Reader:
    """Splits received bytes into messages."""

    def __init__(self):
        # Removing a prefix from a bytearray takes amortized constant time.
        self.buffer = bytearray()
        self.long_messages = b""
        self.next_size = 0

    def peek(self):
        """Returns the type of the next message, or None if it is incomplete."""
        if len(self.buffer) < HEADER.size:
            return None

        kind, length = HEADER.unpack_from(self.buffer)
        limit = LONG_MESSAGE_BYTES_MAX if kind in self.long_messages else SHORT_MESSAGE_BYTES_MAX
        if not INT32.size <= length <= limit:
            raise Error(f"invalid message from the server: type {kind!r} with length {length}")
        self.next_size = length + 1
        return kind if len(self.buffer) > length else None

    def take(self):
        """Removes the message that `peek` found, and returns its body."""
        body = bytes(memoryview(self.buffer)[HEADER.size : self.next_size])
        del self.buffer[: self.next_size]
        return body


def to_bytes(text):
    return text.encode(errors="surrogateescape")


def to_text(data):
    return data.decode(errors="surrogateescape")


def message(kind, *parts):
    return b"".join((HEADER.pack(kind, INT32.size + sum(map(len, parts))), *parts))


def string(value):
    if not isinstance(value, bytes):
        raise TypeError(f"bytes expected, got {type(value).__name__}")
    if b"\0" in value:
        raise Error("invalid statement or name: NUL characters are not allowed")
    return value + b"\0"


def array(code, values):
    if len(values) > PARAMETERS_MAX:
        raise Error(f"number of parameters must be between 0 and {PARAMETERS_MAX}")
    return struct.pack(f"!H{len(values)}{code}", len(values), *values)


def startup(parameters):
    pairs = (string(to_bytes(name)) + string(to_bytes(value)) for name, value in parameters.items())
    body = INT32.pack(PROTOCOL_VERSION) + b"".join(pairs) + b"\0"
    return INT32.pack(INT32.size + len(body)) + body


def cancel_request(pid, secret):
    return struct.pack("!III", 12 + len(secret), CANCEL_REQUEST_CODE, pid) + secret


def query(statement):
    return message(b"Q", string(statement))


def parse(name, statement, types):
    return message(b"P", string(name), string(statement), array("I", types))


def bind(name, values, formats, result_format):
    """Binds a prepared statement to the unnamed portal."""
    parts = [b"\0", string(name), array("H", formats or [0] * len(values)), UINT16.pack(len(values))]
    for value in values:
        if value is None:
            parts.append(NULL)
        else:
            data = value if isinstance(value, bytes) else memoryview(value).tobytes()
            parts += INT32.pack(len(data)), data
    return message(b"B", *parts, array("H", [result_format]))


STATEMENT = b"S"
PORTAL = b"P"


def describe(target, name):
    return message(b"D", target, string(name))


def close(target, name):
    return message(b"C", target, string(name))


# Runs the unnamed portal to its end.
EXECUTE = describe(PORTAL, b"") + message(b"E", b"\0", INT32.pack(0))
COPY_DONE = message(b"c")
FLUSH = message(b"H")
SYNC = message(b"S")
TERMINATE = message(b"X")


def decode_strings(body):
    *strings, rest = body.split(b"\0")
    if rest:
        raise ValueError("unterminated string")
    return strings


def decode_array(code, body):
    (count,) = UINT16.unpack_from(body)
    return struct.unpack(f"!{count}{code}", body[UINT16.size :])


def decode_fields(body):
    """Decodes ErrorResponse and NoticeResponse, as a dictionary from one-letter code to value."""
    fields = {}
    offset = 0
    while body[offset : offset + 1] != b"\0":
        end = body.index(b"\0", offset)
        fields[chr(body[offset])] = body[offset + 1 : end]
        offset = end + 1
    return fields


def decode_notification(body):
    (pid,) = INT32.unpack_from(body)
    channel, payload = decode_strings(body[INT32.size :])
    return channel, pid, payload


def decode_columns(body):
    (count,) = UINT16.unpack_from(body)
    columns = []
    offset = UINT16.size
    for _ in range(count):
        end = body.index(b"\0", offset)
        table, position, oid, size, modifier, format_code = COLUMN.unpack_from(body, end + 1)
        columns.append(Column(body[offset:end], table, position, format_code, oid, size, modifier))
        offset = end + 1 + COLUMN.size
    return columns


def decode_row(body, count):
    if UINT16.unpack_from(body)[0] != count:
        raise ValueError("wrong number of columns")

    # This loop runs for every value that an application reads.
    read_length = INT32.unpack_from
    values = []
    offset = 2
    for _ in range(count):
        (length,) = read_length(body, offset)
        offset += 4
        if length < 0:
            values.append(None)
        else:
            values.append(body[offset : offset + length])
            offset += length

    if offset != len(body):
        raise ValueError("wrong row length")
    return values
