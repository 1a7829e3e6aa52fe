"""Non-blocking access to HTTP bodies, shared by the ASGI server and the HTTP clients.

Operations are coroutines that accept a `wait` function. With `event_loop.wait` they suspend their task. With `block`
they never suspend, and `complete` runs them without an event loop.
"""

import weakref

from .wasi import Err, http, monotonic_clock, poll, streams

READ_BYTES_MAX = 65536
# Larger headers raise an exception, since the host traps at 128 KiB. It also counts some overhead for each header.
HEADERS_BYTES_MAX, HEADER_OVERHEAD_BYTES = 120 << 10, 80
# Longer timeouts are shortened to this, so that hosts can add them to their clock.
TIMEOUT_SECONDS_MAX = 365 * 86400


class Channel:
    """Owns a chain of resources, each a child of the one before. The last one can be polled."""

    def __init__(self, *resources):
        self.resources, self.source, self.pollable = list(resources), resources[-1], None
        # Dropping a parent before its child traps, and the garbage collector would drop them in any order.
        self.close = weakref.finalize(self, drop, self.resources)

    def subscribe(self):
        if self.pollable is None:
            self.pollable = self.source.subscribe()
            self.resources.append(self.pollable)
        return self.pollable

    def check_open(self):
        if not self.resources:
            raise ConnectionAbortedError("the HTTP message is closed")


class Reader(Channel):
    """The body of an incoming request or response."""

    def __init__(self, message):
        body = message.consume()
        super().__init__(body, body.stream())

    async def read(self, wait, timeout=None):
        """Returns the next chunk, which is empty at the end."""
        while True:
            self.check_open()
            try:
                if data := self.source.read(READ_BYTES_MAX):
                    return data
            except Err as error:
                if isinstance(error.value, streams.StreamError_Closed):
                    return b""
                raise ConnectionResetError("the connection closed before the end of the body") from None
            await wait(self, timeout)


class Writer(Channel):
    """The body of an outgoing request or response. Closing it without `finish` aborts the message."""

    def __init__(self, message):
        body = message.body()
        super().__init__(body, body.write())

    async def write(self, data, wait, timeout=None):
        start = 0
        while start < len(data):
            self.check_open()
            try:
                if size := self.source.check_write():
                    self.source.write(bytes(data[start : start + size]))
                    start += size
                    continue
            except Err as error:
                if isinstance(error.value, streams.StreamError_Closed):
                    raise BrokenPipeError("the peer stopped reading the body") from None
                raise ValueError("the body is longer than its Content-Length") from None
            await wait(self, timeout)

    def is_broken(self):
        try:
            self.source.check_write()
        except Err:
            return True
        return False

    def finish(self):
        """Returns whether the body matches its Content-Length."""
        self.check_open()
        body = self.resources.pop(0)
        self.close()
        try:
            http.OutgoingBody.finish(body, None)
        except Err:
            return False
        return True


def to_fields(headers):
    """Converts pairs of bytes, except for headers such as Connection, which the host sets."""
    entries = [(name.decode("latin-1"), bytes(value)) for name, value in headers]
    if sum(len(name) + len(value) + HEADER_OVERHEAD_BYTES for name, value in entries) > HEADERS_BYTES_MAX:
        raise ValueError(f"invalid HTTP headers: expected at most {HEADERS_BYTES_MAX} bytes")
    try:
        return http.Fields.from_list(entries)
    except Err:
        fields = http.Fields()
    for name, value in entries:
        try:
            fields.append(name, value)
        except Err as error:
            if not isinstance(error.value, http.HeaderError_Forbidden):
                raise ValueError(f"invalid HTTP header {name!r}") from None
    return fields


def headers_of(message):
    with message.headers() as fields:
        return [(name.lower().encode(), value) for name, value in fields.entries()]


def select(channels, timeout):
    """Returns the indexes of the channels that are ready or closed, waiting for one for up to `timeout` seconds."""
    if closed := [index for index, channel in enumerate(channels) if not channel.resources]:
        return closed
    pollables = [channel.subscribe() for channel in channels]
    if timeout is None:
        return poll.poll(pollables)
    with monotonic_clock.subscribe_duration(nanoseconds(timeout)) as timer:
        return [index for index in poll.poll([*pollables, timer]) if index < len(pollables)]


async def block(channel, timeout):
    if not select([channel], timeout):
        raise TimeoutError("timed out")


def complete(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError("a blocking operation was suspended")


def nanoseconds(seconds):
    return int(min(max(seconds, 0), TIMEOUT_SECONDS_MAX) * 1e9)


def drop(resources):
    while resources:
        resources.pop().__exit__(None, None, None)
