"""Runs Uvicorn. Its workers are processes of the container, which share the listening socket of their parent."""

import asyncio
import functools
import os
import signal
import sys

from . import entry_point, frameworks, hooks
from .wasi import Err, lifecycle, poll, processes

# Marks a worker, which runs the same command as its parent.
WORKER_VARIABLE = "CORACLE_UVICORN_WORKER"
# The exit code of Uvicorn if the application fails to start.
STARTUP_FAILURE = 3
# Gateways connect from these ranges.
PRIVATE_NETWORKS = "127.0.0.1,::1,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7"


def install():
    """Also applies to a program that calls `uvicorn.run`."""
    arguments = list(sys.argv)
    environment = list(os.environ.items())
    directory = os.getcwd()

    def spawn_worker():
        variables = [*environment, (WORKER_VARIABLE, "1")]
        streams = processes.Input_Empty(), processes.Output_Stdout(), processes.Output_Stderr()
        try:
            return processes.spawn(processes.Command(arguments, variables, directory, *streams))
        except Err as error:
            raise OSError(f"failed to start a worker: {error.value.name.lower().replace('_', ' ')}") from None

    def replace_supervisors(module):
        module.Multiprocess = module.ChangeReload = lambda config, sockets, target=None: Supervisor(
            module.Server(config), sockets, spawn_worker
        )

    hooks.after_import("uvicorn.config", patch_config)
    hooks.after_import("uvicorn.main", replace_supervisors)


def command_line(arguments, server):
    """Returns the arguments of Uvicorn for the command of an ASGI server."""
    if server.name != "uvicorn":
        entry_point.apply_settings(server)
        arguments = ["uvicorn", server.application.removesuffix("()")]
        arguments += ["--factory"] if server.application.endswith("()") else []
        arguments += ["--workers", server.get("workers")] if server.get("workers") else []
    for option, native, replacement in (("loop", "uvloop", "asyncio"), ("http", "httptools", "h11")):
        if server.get(option) == native:
            arguments = [*arguments, f"--{option}", replacement]
    # The last value of an option applies. Commands often have the address of another platform, or only the default.
    if port := os.environ.get("PORT"):
        arguments = [*arguments, "--host", "0.0.0.0", "--port", port]
    return arguments


def patch_config(module):
    os.environ.setdefault("FORWARDED_ALLOW_IPS", PRIVATE_NETWORKS)
    import_application = module.import_from_string
    module.import_from_string = lambda name: frameworks.with_static_files(import_application(name))


class Supervisor:
    """Replaces Uvicorn's, which need `multiprocessing` or watch the source files."""

    def __init__(self, server, sockets, spawn_worker):
        self.server = server
        self.sockets = sockets
        self.spawn_worker = spawn_worker

    def run(self):
        config = self.server.config
        if config.workers > 1 and WORKER_VARIABLE not in os.environ:
            for sock in self.sockets:
                sock.listen(config.backlog)
            sys.exit(self.supervise([self.spawn_worker() for _ in range(config.workers)]))

        if config.workers > 1:
            asyncio.EventLoop.shares_listeners = True
            config.load = functools.partial(load_for_worker, config, config.load)
        else:
            print("warning: --reload has no effect, because a release's files do not change", file=sys.stderr)
        self.server.run(self.sockets)
        sys.exit(0 if self.server.started else STARTUP_FAILURE)

    def supervise(self, workers):
        """Returns the exit code. A worker that has reached its request limit is replaced, and a failure stops all."""
        stop = lifecycle.subscribe()
        status = 0
        while not (status or stop.ready()):
            wait_for_any(workers, stop)
            for index, worker in enumerate(workers):
                code = worker.exit_code()
                if code == 0:
                    workers[index] = self.spawn_worker()
                status = status or code

        # Only the workers' listeners remain, which they close themselves.
        for sock in self.sockets:
            sock.close()
        for worker in workers:
            if worker.exit_code() is None:
                terminate(worker)
        for worker in workers:
            wait_for_any([worker])
        return status or 128 + signal.SIGTERM


def wait_for_any(workers, *others):
    pollables = [worker.subscribe() for worker in workers]
    poll.poll([*pollables, *others])
    for pollable in pollables:
        pollable.__exit__(None, None, None)


def terminate(worker):
    try:
        processes.send_signal(worker.id(), processes.Signal.TERMINATE)
    except Err:
        # It has just exited.
        return


def load_for_worker(config, load):
    load()
    config.loaded_app = closing_connections(config.loaded_app)


def closing_connections(app):
    """Otherwise, the gateway could send a request on an idle connection to a worker that a handler has blocked."""

    async def wrapper(scope, receive, send):
        async def send_and_close(message):
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message.get("headers", ()), (b"connection", b"close")]}
            await send(message)

        await app(scope, receive, send_and_close if scope["type"] == "http" else send)

    return wrapper
