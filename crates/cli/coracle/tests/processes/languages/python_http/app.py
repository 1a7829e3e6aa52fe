"""A Starlette application. `/checks` runs checks.py, whose clients call the other routes in another instance."""

import asyncio
import contextlib
import gzip
from pathlib import Path

import anyio
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import PlainTextResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

routes = [Mount("/static", StaticFiles(directory="static"))]


def route(endpoint):
    routes.append(Route(f"/{endpoint.__name__}", endpoint, methods=["GET", "POST"]))


def record(event):
    Path(f"/tmp/event-{event}").touch()


@route
def checks(request):
    from checks import run

    return PlainTextResponse(run(**request.query_params))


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


@route
async def deadlock(request):
    await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def lifespan(app):
    yield {"greeting": await asyncio.sleep(0.001, "started")}


async def add_header(request, call_next):
    response = await call_next(request)
    response.headers["X-Middleware"] = "ran"
    return response


app = Starlette(routes=routes, lifespan=lifespan, middleware=[Middleware(BaseHTTPMiddleware, dispatch=add_header)])
