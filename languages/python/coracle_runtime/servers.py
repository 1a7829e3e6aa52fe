"""Reads the command line of a web server. The build and the runtime both use this module, which does no I/O itself.

Uvicorn runs as it is. The others need threads, processes or native code, so Coracle replaces them: WSGI servers with
its pool of instances, and ASGI servers with Uvicorn.
"""

import ast
import dataclasses
import os
import re
import shlex

PYTHON = re.compile(r"python[\d.]*|.*\.wasm")
# Programs that run a command in the project's environment.
RUNNERS = {"pdm", "pipenv", "poetry", "uv"}
WSGI_SERVERS = {"gunicorn", "waitress", "waitress-serve"}
ASGI_SERVERS = {"daphne", "hypercorn", "uvicorn"}
# The options of those servers that have no value.
FLAGS = re.compile(
    r"-[DR]|--(no-.*|call|capture-output|daemon|debug|enable-stdio-inheritance|factory|initgroups"
    r"|log-syslog|preload|proxy-headers|proxy-protocol|reload|reuse-port|spew|use-colors)"
)
SHORT_OPTIONS = {"-b": "--bind", "-c": "--config", "-e": "--env", "-k": "--worker-class", "-w": "--workers"}
# The settings that Coracle applies, or whose purpose it fulfills in another way.
HANDLED = {"bind", "call", "chdir", "config", "env", "host", "listen", "port", "pythonpath", "worker-class", "wsgi-app"}


@dataclasses.dataclass
class Server:
    name: str
    is_asgi: bool
    # As `module:attribute`. Empty if the command names none.
    application: str
    # By long option name without dashes, each with all of its values.
    settings: dict

    def get(self, name, default=None):
        return self.settings.get(name, [default])[-1]

    def ignored_settings(self):
        handled = HANDLED | {"workers"} if self.is_asgi and self.get("workers") else HANDLED
        return sorted(self.settings.keys() - handled)


def unwrap(arguments):
    """Removes a prefix such as `uv run`, and `python -m` before a server."""
    match arguments:
        case [runner, "run", *rest] if runner in RUNNERS and rest:
            while len(rest) > 1 and rest[0].startswith("-"):
                del rest[0]
            return unwrap(rest)
        case [python, "-m", server, *rest] if is_python(python) and server in WSGI_SERVERS | ASGI_SERVERS:
            return [server, *rest]
        case [program, *rest] if "bin/" in program and not program.endswith(".py"):
            return [os.path.basename(program), *rest]
    return arguments


def is_python(program):
    return bool(PYTHON.fullmatch(os.path.basename(program)))


def parse(arguments, read_file):
    """Returns the server that an unwrapped command starts, or None. `read_file` returns None for a missing file."""
    name, *rest = arguments
    if name not in WSGI_SERVERS | ASGI_SERVERS:
        return None
    if name == "gunicorn":
        rest[:0] = shlex.split(os.environ.get("GUNICORN_CMD_ARGS", ""))
    settings, positional = split_options(name, rest)
    server = Server(name, name in ASGI_SERVERS, positional[0] if positional else "", settings)
    if name == "gunicorn":
        server.settings = read_config(server.get("config"), read_file)
        for option, values in settings.items():
            server.settings.setdefault(option, []).extend(values)
        server.application = server.application or server.get("wsgi-app", "")
        server.is_asgi = bool(re.search("uvicorn|asgi", server.get("worker-class", ""), re.IGNORECASE))
    if "call" in settings:
        server.application += "()"
    return server


def split_options(server, arguments):
    settings, positional = {}, []
    while arguments:
        word = arguments.pop(0)
        if not word.startswith("-"):
            positional.append(word)
            continue
        option, has_value, value = word.partition("=") if word.startswith("--") else (word[:2], word[2:], word[2:])
        is_flag = FLAGS.fullmatch(option) or (server, option) == ("uvicorn", "--access-log")
        # The last argument of Waitress is the application.
        is_last = server.startswith("waitress") and len(arguments) == 1
        if arguments and not (has_value or is_flag or is_last):
            value = arguments.pop(0)
        settings.setdefault(SHORT_OPTIONS.get(option, option).lstrip("-"), []).append(value)
    return settings, positional


def read_config(location, read_file):
    """Returns the settings in Gunicorn's configuration file, without running it. Only literals have a value."""
    path = (location or "gunicorn.conf.py").removeprefix("file:")
    if path.startswith("python:"):
        path = path.removeprefix("python:").replace(".", "/") + ".py"
    source = read_file(path)
    if source is None and location:
        raise ValueError(f"failed to read Gunicorn's configuration: {path} does not exist")

    settings = {}
    statements = ast.parse(source or "").body
    for node in statements:
        if isinstance(node, ast.FunctionDef):
            settings[node.name] = [""]
            continue
        for assignment in (child for child in ast.walk(node) if isinstance(child, ast.Assign)):
            variable = getattr(assignment.targets[0], "id", "env")
            # The option `--env` has another name in the file.
            if variable != "env":
                values = literal_values(assignment.value) if assignment is node else None
                if values is None and variable in ("chdir", "pythonpath", "raw_env", "worker_class", "wsgi_app"):
                    raise ValueError(f"invalid {variable} in {path}: expected a literal, outside any condition")
                settings[variable.removeprefix("raw_").replace("_", "-")] = [""] if values is None else values
    return {name: values for name, values in settings.items() if values}


def literal_values(node):
    try:
        value = ast.literal_eval(node)
    except ValueError:
        return None
    return [str(item) for item in value] if isinstance(value, list) else [str(value or "")]
