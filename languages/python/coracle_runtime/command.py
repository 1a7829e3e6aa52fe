"""Runs a command: `python`, a script of the project, or the console script of a package."""

import atexit
import gc
import io
import json
import os
import pkgutil
import runpy
import sys
import traceback

from . import asgi_server, entry_point, hooks, servers, signals
from .wasi import processes

# Makes the node's terminal hide the next line of input.
ECHO_OFF = "\x1b[12h"
# Maps the names of console scripts to their functions.
SCRIPTS = "/usr/lib/python/scripts.json"
NOT_FOUND = 127
USAGE = "usage: python [-V | -i | -c COMMAND | -m MODULE | SCRIPT | -] [ARGUMENT]..."


def main():
    """Runs `sys.argv` and returns the exit status."""
    if sys.stdin.isatty() and sys.stderr.isatty():
        hooks.after_import("getpass", hide_passwords)
    pid = processes.own_id()
    os.getpid = lambda: pid
    signals.install()
    asgi_server.install()
    try:
        status = start(sys.argv[:])
    except SystemExit as error:
        status = error.code
    except BaseException as error:
        status = report(error)
    if not isinstance(status, int | None):
        print(status, file=sys.stderr)
        status = 1
    atexit._run_exitfuncs()
    # The interpreter is never finalized, so nothing else flushes the files that the command left open.
    for file in (sys.stdout, sys.stderr, *gc.get_objects()):
        if issubclass(type(file), (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)):
            try:
                file.flush()
            except ValueError:
                pass  # The file is closed or detached.
            except OSError:
                traceback.print_exc()
                status = status or 1
    return (status or 0) & 255


def report(error: BaseException) -> object:
    """Prints an uncaught exception without the frames that started the command. Returns the exit status."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    try:
        sys.excepthook(type(error), error.with_traceback(frames), frames)
    except SystemExit as request:
        return request.code
    except BaseException:
        traceback.print_exc()
    return 1


def hide_passwords(module):
    def getpass(prompt="Password: ", stream=None, *, echo_char=None):
        if echo_char:
            raise NotImplementedError("echo_char is not supported")
        print(ECHO_OFF, end="", file=sys.__stderr__, flush=True)
        return module._raw_input(prompt, stream)

    module.getpass = getpass


def start(arguments):
    # The image's entry point precedes a container's arguments.
    if arguments[0].endswith(".wasm") and arguments[1:] and is_program(arguments[1]):
        del arguments[0]
    arguments = servers.unwrap(arguments)
    if server := servers.parse(arguments, entry_point.read_file):
        if not server.is_asgi:
            return f"{server.name} can run only as the last command of the web process"
        arguments = asgi_server.command_line(arguments, server)

    program = arguments[0]
    if servers.is_python(program):
        return run(arguments[1:])
    if program.endswith(".py"):
        return run(arguments)
    if function := console_scripts().get(program):
        sys.argv[:] = arguments
        return pkgutil.resolve_name(function)()
    print(f"{program}: command not found: expected python, a .py file, or a package's script", file=sys.stderr)
    return NOT_FOUND


def is_program(word):
    return servers.is_python(word) or word in servers.RUNNERS or word in console_scripts()


def console_scripts():
    return json.loads(entry_point.read_file(SCRIPTS) or "{}")


def run(arguments):
    namespace = vars(sys.modules["__main__"])
    sys.path.insert(0, os.getcwd())
    match arguments or ["-i" if sys.stdin.isatty() else "-"]:
        # Output is always unbuffered, and bytecode is never written.
        case ["-u" | "-B", *rest]:
            return run(rest)
        case [options, *rest] if options.startswith(("-u", "-B")):
            return run(["-" + options[2:], *rest])
        case [option, *rest] if option.startswith(("-c", "-m")) and option[2:]:
            return run([option[:2], option[2:], *rest])
        case ["-V" | "--version"]:
            print("Python", sys.version.split()[0])
        case ["-i"]:
            import code

            code.interact(local=namespace)
        case ["-c", source, *rest]:
            sys.argv[:] = ["-c", *rest]
            exec(source, namespace)
        case ["-m", module, *rest]:
            sys.argv[:] = ["-m", *rest]
            runpy._run_module_as_main(module)
        case ["-", *rest]:
            sys.argv[:] = ["-", *rest]
            namespace["__file__"] = "<stdin>"
            exec(compile(sys.stdin.buffer.read(), "<stdin>", "exec"), namespace)
        case [script, *_] if os.path.isfile(script):
            sys.argv[:] = arguments
            namespace["__file__"] = path = os.path.abspath(script)
            sys.path[0] = os.path.dirname(path)
            with open(path, "rb") as file:
                exec(compile(file.read(), path, "exec"), namespace)
        case [script, *_] if not script.startswith("-") and not os.path.exists(script):
            print(f"python: can't open file {os.path.abspath(script)!r}: No such file or directory", file=sys.stderr)
            return 2
        case [other, *_]:
            print(f"invalid argument {other!r}: expected a script or a supported option\n{USAGE}", file=sys.stderr)
            return 2
