"""Connects httpcore, and with it httpx, to `wasi:http`. Its pool still limits concurrent requests."""

import contextlib
import sys

from . import event_loop, tls
from .channels import block, complete
from .http_client import Exchange, Request, is_connect_error


def patch_httpcore(httpcore):
    send, send_async = httpcore.HTTPConnection.handle_request, httpcore.AsyncHTTPConnection.handle_async_request

    def handle_request(self, request):
        return complete(Transfer(self, request, block).send()) or send(self, request)

    async def handle_async_request(self, request):
        return await Transfer(self, request, event_loop.wait).send() or await send_async(self, request)

    httpcore.HTTPConnection.handle_request = handle_request
    httpcore.AsyncHTTPConnection.handle_async_request = handle_async_request


class Transfer:
    """Sends a request, and then is the stream of its response."""

    def __init__(self, connection, request, wait):
        self.connection, self.request, self.wait, self.exchange = connection, request, wait, None
        self.timeouts, self.core = request.extensions.get("timeout", {}), sys.modules["httpcore"]

    async def send(self):
        """Returns the response, or None if the request needs a socket."""
        connection, request, origin = self.connection, self.request, self.request.url.origin
        if connection._connection or connection._uds or connection._local_address:
            return None
        with self.errors():
            host, is_https = origin.host.decode(), origin.scheme in (b"https", b"wss")
            head = Request(is_https, host, origin.port, request.method, request.url.target, request.headers)
            if head.needs_socket():
                return None
            if is_https and connection._ssl_context:
                tls.check(connection._ssl_context, host, request.extensions.get("sni_hostname"))
            await self.send_with_retries(head)
        return self.core.Response(self.exchange.status, headers=self.exchange.headers, content=self)

    async def send_with_retries(self, head):
        # A failed attempt may have consumed the start of a stream, which only a Content-Length would reveal.
        retries = 0 if head.is_chunked else self.connection._retries
        for attempt in range(retries + 1):
            try:
                self.exchange = Exchange(head, self.timeouts.get("connect"), self.wait)
                if self.exchange.writer:
                    await self.upload()
                return await self.exchange.receive(self.timeouts.get("read"))
            except OSError as error:
                if attempt == retries or not is_connect_error(error):
                    raise
            # These are httpcore's delays. Only its asynchronous backend returns something to await.
            if delay := self.connection._network_backend.sleep(attempt and 2**attempt / 4):
                await delay

    async def upload(self):
        try:
            if self.wait is block:
                for chunk in self.request.stream:
                    await self.exchange.write(chunk, self.timeouts.get("write"))
            else:
                async for chunk in self.request.stream:
                    await self.exchange.write(chunk, self.timeouts.get("write"))
        except BrokenPipeError:
            if not self.exchange.reader:
                raise
        except TimeoutError as error:
            if is_connect_error(error):
                raise
            raise self.core.WriteTimeout(str(error)) from error
        self.exchange.finish()

    async def read(self):
        with self.errors():
            return await self.exchange.reader.read(self.wait, self.timeouts.get("read"))

    def __iter__(self):
        while data := complete(self.read()):
            yield data

    async def __aiter__(self):
        while data := await self.read():
            yield data

    def close(self):
        # This makes the pool discard the connection.
        self.connection._connect_failed = True
        if self.exchange:
            self.exchange.close()

    async def aclose(self):
        self.close()

    @contextlib.contextmanager
    def errors(self):
        try:
            yield
        except BaseException as error:
            self.close()
            if isinstance(error, TimeoutError):
                kind = self.core.ConnectTimeout if is_connect_error(error) else self.core.ReadTimeout
            elif is_connect_error(error) or isinstance(error, tls.SSLError):
                kind = self.core.ConnectError
            elif isinstance(error, ConnectionError):
                kind = self.core.RemoteProtocolError
            elif isinstance(error, ValueError):
                kind = self.core.LocalProtocolError
            else:
                raise
            raise kind(str(error)) from error
