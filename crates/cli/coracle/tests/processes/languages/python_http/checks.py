"""Checks of the HTTP clients, sockets and asyncio."""

import asyncio
import concurrent.futures
import gc
import socket
import ssl
import threading
import traceback
import unittest
from urllib.error import HTTPError, URLError
from urllib.request import HTTPCookieProcessor, build_opener, urlopen

import httpx
import requests
import urllib3

raises = unittest.TestCase().assertRaisesRegex
# More than the host buffers, and than Starlette holds in memory.
LARGE = bytes(range(256)) * 5000
REFUSED = "http://127.0.0.1:1"


def run(own, https):
    """`own` is the URL of app.py, and `https` that of a trusted server."""
    try:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            silent = f"http://127.0.0.1:{listener.getsockname()[1]}"
            for check in (check_urllib, check_requests, check_httpx):
                check(own, silent)
        check_tls(own, https)
        check_threads()
        check_sockets()
        asyncio.run(check_async_client(own, https))
        asyncio.run(check_concurrency())
    except Exception:
        return traceback.format_exc()
    return "ok"


def check_urllib(own, silent):
    assert build_opener(HTTPCookieProcessor).open(f"{own}/login").read() == b"12"
    assert urlopen(f"{own}/echo", iter([b"a", LARGE])).read() == b"a" + LARGE
    raises(HTTPError, "404: Not Found", urlopen, f"{own}/missing")
    raises(URLError, "refused", urlopen, REFUSED)
    raises(OSError, "timed out", urlopen, silent, timeout=0.01)
    # The garbage collector must drop the resources of an unread response in the right order.
    cycle = [urlopen(f"{own}/greeting")]
    cycle.append(cycle)
    del cycle
    gc.collect()


def check_session(session, own):
    assert session.get(f"{own}/login").text == "12"
    assert session.get(f"{own}/compressed").text == "plain"
    assert session.head(f"{own}/static/a.txt").headers["Content-Length"] == "5"
    assert session.post(f"{own}/upload", files={"file": LARGE}).text == str(len(LARGE))
    redirect = session.get(f"{own}/greeting/", headers={"Host": "other"}, **stay(session))
    assert redirect.headers["Location"] == "http://other/greeting"


def stay(session):
    return {"follow_redirects" if isinstance(session, httpx.Client) else "allow_redirects": False}


def check_requests(own, silent):
    with requests.Session() as session:
        check_session(session, own)
    with requests.get(f"{own}/stalled", stream=True) as response:
        assert next(response.iter_lines()) == b"first"
    raises(requests.ConnectionError, "NewConnectionError", requests.post, REFUSED, data=LARGE)
    raises(requests.ReadTimeout, "", requests.get, silent, timeout=(60, 0.01))
    raises(urllib3.exceptions.MaxRetryError, "refused", urllib3.request, "POST", REFUSED)


def check_httpx(own, silent):
    with httpx.Client(follow_redirects=True, timeout=60, limits=httpx.Limits(max_connections=1)) as client:
        raises(httpx.ConnectError, "refused", client.post, REFUSED, content=LARGE)
        raises(httpx.ReadTimeout, "", client.get, silent, timeout=httpx.Timeout(60, read=0.01))
        for headers in ({"a b": "c"}, {"a": "b" * 200_000}):
            raises(httpx.LocalProtocolError, "invalid HTTP header", client.get, own, headers=headers)
        check_session(client, own)


def check_tls(own, https):
    assert urlopen(https).read() == requests.get(https).content == httpx.get(https, timeout=60).content
    plain = f"https://{httpx.URL(own).host}:{httpx.URL(own).port or 80}"
    raises(URLError, "handshake", urlopen, plain)
    for library, error in ((requests, requests.exceptions.SSLError), (httpx, httpx.ConnectError)):
        raises(error, "handshake", library.get, plain)
        raises(error, "disabled certificate verification", library.get, https, verify=False)
        raises(error, "Host header", library.get, https, headers={"Host": "other"})
    raises(requests.exceptions.SSLError, "client certificates", requests.get, https, cert=__file__)
    raises(requests.exceptions.SSLError, "custom CA", requests.get, https, verify=__file__)
    with socket.socket() as sock:
        raises(ssl.SSLError, "only for HTTPS", ssl.create_default_context().wrap_socket, sock, server_hostname="a")


def check_threads():
    with concurrent.futures.ThreadPoolExecutor() as pool:
        assert list(pool.map(abs, [-1, -2])) == [1, 2]
        raises(ZeroDivisionError, "", pool.submit(divmod, 1, 0).result)
    raises(RuntimeError, "deadlock", asyncio.run, asyncio.to_thread(threading.Event().wait))
    asyncio.run(check_waiting_workers())


async def check_waiting_workers():
    """These would overflow the stack if all of them started at once."""

    def work(loop):
        return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, 1), loop).result()

    assert sum(await asyncio.gather(*(asyncio.to_thread(work, asyncio.get_running_loop()) for _ in range(300)))) == 300


def check_sockets():
    server, client = socket.socketpair()
    with server, client:
        assert client.getsockname() == server.getpeername()
        client.sendall(b"a")
        assert server.recv(1) == b"a"
    raises(ConnectionRefusedError, "", socket.create_connection, ("localhost", 1))


async def check_async_client(own, https):
    async def chunks():
        yield LARGE

    async with httpx.AsyncClient(timeout=60) as client:
        assert (await client.get(https)).is_success
        assert (await client.post(f"{own}/echo", content=chunks())).content == LARGE
        async with client.stream("GET", f"{own}/stalled") as response:
            with raises(TimeoutError, ""):
                await asyncio.wait_for(response.aread(), 0.01)


async def check_concurrency():
    """The server responds only once all requests have arrived, and truncates each response."""

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        await barrier.wait()
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
        writer.close()

    async def call():
        async with client.stream("GET", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as response:
            with raises(httpx.RemoteProtocolError, "end of the body"):
                await response.aread()

    barrier, server = asyncio.Barrier(5), await asyncio.start_server(respond, "127.0.0.1", 0)
    async with server, httpx.AsyncClient(timeout=60) as client, asyncio.TaskGroup() as group:
        for _ in range(barrier.parties):
            group.create_task(call())
