"""Checks the HTTP clients, TLS, sockets and asyncio, with app.py as the server."""

import asyncio
import concurrent.futures
import contextlib
import io
import os
import queue
import smtplib
import socket
import ssl
import subprocess
import threading
import unittest
from urllib.error import HTTPError, URLError
from urllib.request import HTTPCookieProcessor, build_opener, urlopen

import httpx
import requests
import urllib3
import wsproto
from tls_servers import ECHO_PORT, MAIL_PORT
from wsproto import events

raises = unittest.TestCase().assertRaisesRegex
# More than the host buffers, and than Starlette holds in memory.
LARGE = bytes(range(256)) * 5000
REFUSED = "http://127.0.0.1:1"


def run(own, https):
    """`own` is the URL of app.py, and `https` that of a server with a certificate from the node's CAs."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"http://127.0.0.1:{listener.getsockname()[1]}"
        for check in (check_urllib, check_requests, check_httpx):
            check(own, silent)
    host = requests.get(f"{own}/address").text
    check_https(own, https)
    check_tls_sockets(host)
    check_threads()
    check_missing_features()
    check_sockets()
    asyncio.run(check_async_client(own, https))
    asyncio.run(check_async_tls(host))
    asyncio.run(check_concurrency())
    asyncio.run(check_broadcast(host))


def check_urllib(own, silent):
    assert build_opener(HTTPCookieProcessor).open(f"{own}/login").read() == b"12"
    assert urlopen(f"{own}/echo", iter([b"a", LARGE])).read() == b"a" + LARGE
    raises(HTTPError, "404: Not Found", urlopen, f"{own}/missing")
    raises(URLError, "refused", urlopen, REFUSED)
    raises(OSError, "timed out", urlopen, silent, timeout=0.01)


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
        check_session(client, own)


def check_https(own, https):
    bundle = ssl.get_default_verify_paths().cafile
    body = urlopen(https).read()
    assert requests.get(https, verify=bundle).content == body
    assert httpx.get(https, verify=False, timeout=60).content == body
    # These libraries trust only the public CAs of certifi.
    raises(requests.exceptions.SSLError, "CERTIFICATE_VERIFY_FAILED", requests.get, https)
    raises(httpx.ConnectError, "CERTIFICATE_VERIFY_FAILED", httpx.get, https)
    raises(URLError, "SSL", urlopen, f"https://{httpx.URL(own).host}:80")


def client_context():
    context = ssl.create_default_context(cafile="tls.crt")
    context.load_cert_chain("tls.crt", "tls.key")
    context.set_alpn_protocols(["other", "echo"])
    return context


def check_tls_sockets(host):
    def connect(context, name="tls.test"):
        return context.wrap_socket(socket.create_connection((host, ECHO_PORT), 60), server_hostname=name)

    with connect(client_context()) as peer:
        assert (peer.version(), peer.selected_alpn_protocol()) == ("TLSv1.3", "echo")
        assert peer.getpeercert()["subjectAltName"] == (("DNS", "tls.test"),)
        # In total, this is more than the memory limit, in case the bindings leaked it.
        with peer.makefile("rb") as reader:
            for _ in range(2000):
                peer.sendall(LARGE[:40000])
                assert reader.read(40000) == LARGE[:40000]
        peer.settimeout(0.01)
        raises(TimeoutError, "", peer.recv, 1)
        peer.setblocking(False)
        raises(ssl.SSLWantReadError, "", peer.recv, 1)

    raises(ssl.SSLCertVerificationError, "other.test", connect, client_context(), "other.test")
    raises(ssl.SSLCertVerificationError, "verify failed", connect, ssl.create_default_context())
    # With TLS 1.3, the server rejects a client only after the client's handshake is complete.
    with connect(ssl.create_default_context(cafile="tls.crt")) as anonymous, contextlib.suppress(OSError):
        anonymous.sendall(b"a")
        assert anonymous.recv(1) == b""
    old = client_context()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with connect(old) as peer:
        assert peer.version() == "TLSv1.2"
        peer.unwrap()
    raises(ssl.SSLError, "", client_context().load_cert_chain, "tls.crt")

    context = ssl.create_default_context(cafile="tls.crt")
    context.check_hostname = False
    mail = smtplib.SMTP(host, MAIL_PORT, "client", 60)
    mail.starttls(context=context)
    assert mail.noop() == (250, b"secure")
    mail.close()


async def check_async_tls(host):
    reader, writer = await asyncio.open_connection(host, ECHO_PORT, ssl=client_context(), server_hostname="tls.test")
    writer.write(LARGE)
    assert await reader.readexactly(len(LARGE)) == LARGE
    writer.close()
    await writer.wait_closed()


def check_missing_features():
    import ctypes  # noqa: F401
    from fcntl import flock

    raises(OSError, "fcntl.flock is not available", flock, 0, 0)
    with raises(ImportError, ""):
        import mmap  # noqa: F401
    assert os.getuid() == os.getgid() == 0

    with contextlib.redirect_stderr(io.StringIO()) as log:
        for _ in range(2):
            with contextlib.suppress(RuntimeError):
                threading.Thread(target=print).start()
            with contextlib.suppress(OSError):
                subprocess.run(["true"])
            with contextlib.suppress(AttributeError):
                os.fork()
            assert not hasattr(os, "fork")
    warnings = log.getvalue().splitlines()
    assert [line.split()[8].strip(",") for line in warnings] == ["thread", "process", "process"], warnings
    assert all("checks.py" in line and "check_missing_features" in line for line in warnings), warnings


async def check_broadcast(host):
    async def receive(connection, reader):
        while not (event := next(connection.events(), None)):
            connection.receive_data(await reader.read(4096))
        return event

    clients = []
    for _ in range(20):
        reader, writer = await asyncio.open_connection(host, 8080)
        connection = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)
        writer.write(connection.send(events.Request(host, "/chat")))
        assert isinstance(await receive(connection, reader), events.AcceptConnection)
        clients.append((connection, reader, writer))
    writer.write(connection.send(events.TextMessage("ahoy")))
    for connection, reader, _ in clients:
        assert (await receive(connection, reader)).data == "ahoy"


def check_threads():
    with concurrent.futures.ThreadPoolExecutor() as pool:
        assert list(pool.map(abs, [-1, -2])) == [1, 2]
        raises(ZeroDivisionError, "", pool.submit(divmod, 1, 0).result)
    raises(RuntimeError, "deadlock", asyncio.run, asyncio.to_thread(threading.Event().wait))
    asyncio.run(check_waiting_workers())
    asyncio.run(check_connection_pool())


async def check_connection_pool():
    """Handlers take a connection in one job and return it in another, so those that wait are nested."""

    async def handle():
        connection = await asyncio.to_thread(pool.get, timeout=10)
        await asyncio.to_thread(pool.put, connection)

    pool = queue.Queue()
    for connection in range(15):
        pool.put(connection)
    await asyncio.gather(*(handle() for _ in range(40)))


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

    async with httpx.AsyncClient(timeout=60, verify=ssl.create_default_context()) as client:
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
            with raises(httpx.RemoteProtocolError, "incomplete"):
                await response.aread()

    barrier, server = asyncio.Barrier(5), await asyncio.start_server(respond, "127.0.0.1", 0)
    async with server, httpx.AsyncClient(timeout=60) as client, asyncio.TaskGroup() as group:
        for _ in range(barrier.parties):
            group.create_task(call())


run("http://asgi", "https://kubernetes.default.svc/livez")
