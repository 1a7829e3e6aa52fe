"""A Starlette application. checks.py calls it from another pod."""

import asyncio
import contextlib
import gzip
import socket
import time
from pathlib import Path

import anyio
import tls_servers
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import PlainTextResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Mount, Route, WebSocketRoute
from starlette.staticfiles import StaticFiles

routes = [Mount("/static", StaticFiles(directory="static"))]


def route(endpoint):
    routes.append(Route(f"/{endpoint.__name__}", endpoint, methods=["GET", "POST"]))


def record(event):
    Path(f"/tmp/event-{event}").touch()


@route
async def address(request):
    return PlainTextResponse(socket.gethostbyname(socket.gethostname()))


@route
async def scheme(request):
    return PlainTextResponse(request.url.scheme)


@route
def meet(request):
    """Blocks its interpreter until another request has arrived."""
    Path(f"/tmp/meet-{request.query_params['name']}").touch()
    print("waiting for another request")
    while len(list(Path("/tmp").glob("meet-*"))) < 2:
        time.sleep(0.02)
    return PlainTextResponse("met")


@route
async def slow(request):
    """Responds only once the server has begun to shut down."""
    print("waiting for the shutdown")
    while True:
        try:
            socket.create_connection(("127.0.0.1", 8080)).close()
        except ConnectionRefusedError:
            return PlainTextResponse("finished")
        await asyncio.sleep(0.05)


async def chat(websocket):
    await websocket.accept()
    listeners.append(websocket)
    async for text in websocket.iter_text():
        for listener in listeners:
            await listener.send_text(text)
    listeners.remove(websocket)


listeners = []
routes.append(WebSocketRoute("/chat", chat))


@route
async def greeting(request):
    return PlainTextResponse(request.state.greeting)


@route
def echo(request):
    return Response(anyio.from_thread.run(request.body))


@route
async def upload(request):
    async with request.form() as form:
        return PlainTextResponse(str(len(await form["file"].read())))


@route
async def login(request):
    response = RedirectResponse("/cookies", 303)
    response.set_cookie("a", "1")
    response.set_cookie("b", "2")
    return response


@route
async def cookies(request):
    return PlainTextResponse(request.cookies["a"] + request.cookies["b"])


@route
async def compressed(request):
    return Response(gzip.compress(b"plain"), headers={"Content-Encoding": "gzip"})


@route
async def stalled(request):
    async def chunks():
        try:
            yield "first\n"
            await anyio.sleep_forever()
        finally:
            record("disconnect")

    return StreamingResponse(chunks())


@route
async def background(request):
    async def detached():
        await asyncio.sleep(0.001)
        record("detached")

    request.app.state.task = asyncio.create_task(detached())
    return Response(background=BackgroundTask(record, "background"))


@route
async def events(request):
    while len(found := sorted(path.name[6:] for path in Path("/tmp").glob("event-*"))) < 3:
        await asyncio.sleep(0.02)
    return PlainTextResponse(" ".join(found))


@route
async def fail(request):
    raise RuntimeError("expected failure")


@contextlib.asynccontextmanager
async def lifespan(app):
    # Only one of several workers can have these ports.
    with contextlib.suppress(OSError):
        app.state.servers = await tls_servers.start()
    yield {"greeting": Path("/tmp/greeting").read_text()}
    print("lifespan ended")


async def add_header(request, call_next):
    response = await call_next(request)
    response.headers["X-Middleware"] = "ran"
    return response


app = Starlette(routes=routes, lifespan=lifespan, middleware=[Middleware(BaseHTTPMiddleware, dispatch=add_header)])
