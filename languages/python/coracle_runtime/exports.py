"""The component's exports. An instance loads the application once, and then handles one request at a time."""

import gc
import traceback

from . import command, entry_point, startup, wsgi
from .wasi import Err, cli_exit

handler = None


class Reusable:
    def initialize(self):
        global handler
        if handler:
            return
        # Nearly everything that imports allocate lives as long as the instance, so collections would be wasted.
        gc.disable()
        try:
            startup.prepare()
            handler = entry_point.load()
            gc.freeze()
        except BaseException as error:
            traceback.print_exc()
            raise Err(f"{type(error).__name__}: {error}".splitlines()[0]) from None
        finally:
            gc.enable()


class IncomingHandler:
    def handle(self, request, response_out):
        # Other hosts do not call `initialize`.
        if not handler:
            try:
                Reusable().initialize()
            except Err:
                return wsgi.Response(response_out, False).fail()
        handler(request, response_out)


class Run:
    def run(self):
        startup.prepare()
        if status := command.main():
            cli_exit.exit_with_code(status)
