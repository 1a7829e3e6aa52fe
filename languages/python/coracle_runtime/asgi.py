"""Serves an ASGI 3 application. An instance has one event loop, which runs only while it handles a request."""

import asyncio
import sys
import traceback
from urllib.parse import unquote

from .channels import Reader, Writer, headers_of, to_fields
from .event_loop import EventLoop, resolve, wait
from .wasi import Ok, http

# How long tasks that outlive their request occupy the instance. After that, they continue during later requests.
DETACHED_TASK_SECONDS = 10
# WASI has no event for a disconnect, so the response is checked at this interval while the application listens.
DISCONNECT_CHECK_SECONDS = 0.25
# How long an application has to notice a disconnect. After that, `send` raises, which stops endless responses.
DISCONNECT_GRACE_SECONDS = 1


def adapt(app):
    """Starts the application, and returns its request handler."""
    return Server(app).handle


class Server:
    def __init__(self, app):
        self.app, self.loop, self.state = app, EventLoop(), {}
        asyncio.set_event_loop(self.loop)
        started = self.loop.create_future()
        self.lifespan = self.loop.create_task(self.run_lifespan(started))
        if failure := self.loop.run_until_complete(started):
            raise RuntimeError(f"ASGI lifespan startup failed: {failure}")

    async def run_lifespan(self, started):
        async def send(message):
            is_failed = message["type"] == "lifespan.startup.failed"
            resolve(started, is_failed and (message.get("message") or "no reason given"))

        events = asyncio.Queue(1)
        events.put_nowait({"type": "lifespan.startup"})
        scope = {"type": "lifespan", "asgi": {"version": "3.0", "spec_version": "2.0"}, "state": self.state}
        try:
            await self.app(scope, events.get, send)
        except Exception:
            # Raising is how an application declines the protocol.
            if events.empty():
                traceback.print_exc()
        finally:
            resolve(started, None)

    def handle(self, request, response_out):
        loop = self.loop
        earlier = asyncio.all_tasks(loop)
        with request:
            cycle = Cycle(loop, request, response_out)
            try:
                task = loop.create_task(cycle.run(self.app, self.state))
                loop.run_until(task.done)
                if not task.done():
                    task.cancel("deadlock: every task is waiting, and no timer or I/O can wake one")
                    loop.run_until(task.done)
            finally:
                cycle.close()

        def is_settled():
            return not (loop._ready or loop.jobs) and asyncio.all_tasks(loop) <= earlier

        if not is_settled():
            loop.run_until(is_settled, DETACHED_TASK_SECONDS)


class Cycle:
    """One request and its response."""

    def __init__(self, loop, request, out):
        self.loop, self.request, self.out, self.scope = loop, request, out, scope_of(request)
        self.reader = self.response = self.writer = self.disconnected_at = None
        self.is_request_read = self.is_complete = False
        self.has_content = self.scope["method"] != "HEAD"
        # The futures of tasks that wait for `http.disconnect`.
        self.listeners = []

    async def run(self, app, state):
        self.scope["state"] = state.copy()
        try:
            await app(self.scope, self.receive, self.send)
            if not self.is_complete and self.disconnected_at is None:
                print("the ASGI application returned without completing its response", file=sys.stderr)
        except BaseException as error:
            if self.disconnected_at is None or not isinstance(error, ConnectionError):
                traceback.print_exc()

    async def receive(self):
        if not (self.is_request_read or self.is_over()):
            self.reader = self.reader or Reader(self.request)
            try:
                data = await self.reader.read(wait)
            except ConnectionError:
                self.disconnect()
            else:
                # Another task may have received the end.
                if not self.is_request_read:
                    self.is_request_read = not data
                    return {"type": "http.request", "body": data, "more_body": bool(data)}
        while not self.is_over():
            future = self.loop.create_future()
            self.listeners.append(future)
            timer = self.writer and self.loop.call_later(DISCONNECT_CHECK_SECONDS, resolve, future, None)
            try:
                await future
            finally:
                self.listeners.remove(future)
                if timer:
                    timer.cancel()
        return {"type": "http.disconnect"}

    async def send(self, message):
        expected = "http.response.body" if self.writer else "http.response.start"
        if self.is_complete or message["type"] != expected:
            raise RuntimeError(f"unexpected ASGI message {message['type']!r}")
        if not self.writer:
            self.start(message["status"], message.get("headers", ()))
            # The headers wait for the body only until the application suspends, so that both share a packet.
            self.loop.call_soon(self.send_headers)
            return
        if self.has_content:
            try:
                await self.writer.write(message.get("body", b""), wait)
            except ConnectionError:
                self.disconnect()
        if not message.get("more_body"):
            return self.finish()
        if self.is_over() and self.loop.time() > (self.disconnected_at or 0) + DISCONNECT_GRACE_SECONDS:
            raise BrokenPipeError("the client disconnected")
        # A stream that never suspends must not starve the task that would cancel it.
        await asyncio.sleep(0)

    def start(self, status, headers):
        if not isinstance(status, int) or not 200 <= status <= 999:
            raise ValueError(f"invalid response status {status!r}")
        self.response = http.OutgoingResponse(to_fields(headers))
        if status != 200:
            self.response.set_status_code(int(status))
        self.has_content &= status not in (204, 304)
        self.writer = Writer(self.response)
        self.notify()

    def send_headers(self):
        if response := self.response:
            self.response = None
            http.ResponseOutparam.set(self.out, Ok(response))

    def finish(self):
        self.is_complete = True
        is_whole = self.writer.finish()
        self.send_headers()
        self.notify()
        if not is_whole and self.has_content and self.disconnected_at is None:
            raise ValueError("the body is shorter than its Content-Length")

    def is_over(self):
        if not self.is_complete and self.writer and self.writer.is_broken():
            self.disconnect()
        return self.is_complete or self.disconnected_at is not None

    def disconnect(self):
        if self.disconnected_at is None:
            self.disconnected_at = self.loop.time()
            self.notify()

    def notify(self):
        for future in self.listeners:
            resolve(future, None)

    def close(self):
        if not self.writer or self.response:
            self.start(500, ())
            self.finish()
        self.is_complete = True
        self.notify()
        self.writer.close()
        if self.reader:
            self.reader.close()


def scope_of(request):
    method = request.method()
    path, _, query = (request.path_with_query() or "/").partition("?")
    headers = [header for header in headers_of(request) if header[0] != b"host"]
    # Only the host knows whether this header came from the gateway.
    forwarded = dict(headers).get(b"x-forwarded-proto")
    is_https = forwarded != b"http" and isinstance(request.scheme(), http.Scheme_Https)
    # Only the gateway's requests have this scheme, and it adds its peer last.
    client = dict(headers).get(b"x-forwarded-for", b"").rpartition(b",")[2].strip() if is_https else b""
    authority = request.authority() or "localhost"
    name, _, port = authority.rpartition(":")
    if not port.isdecimal() or len(port) > 5:
        name, port = authority, 443 if is_https else 80
    # HTTP/2 clients send each cookie in a separate header.
    if len(cookies := [value for key, value in headers if key == b"cookie"]) > 1:
        headers = [header for header in headers if header[0] != b"cookie"] + [(b"cookie", b"; ".join(cookies))]
    return {
        "type": "http",
        # From 2.4 on, frameworks stop listening for a disconnect, and would miss it while a stream is idle.
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "method": getattr(method, "value", None) or type(method).__name__.removeprefix("Method_").upper(),
        "scheme": "https" if is_https else "http",
        "path": unquote(path),
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "root_path": "",
        "headers": [(b"host", authority.encode()), *headers],
        "client": (client.decode("latin-1"), 0),
        "server": (name, int(port)),
    }
