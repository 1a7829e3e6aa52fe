"""Loads the WSGI application that a server's command line names, in Gunicorn's syntax.

That is `module`, `module:attribute` or `module:factory(arguments)`.
"""

import ast
import importlib
import inspect
import operator
import os
import shlex
import sys
from pathlib import Path

from . import frameworks, servers, wsgi

# The start command of the `web` process, and the word that precedes its server.
START_COMMAND = Path("/etc/coracle/processes/web")
SERVE = "coracle-serve "
# The attributes to try if the entry point has none.
NAMES = ("application", "app", "create_app", "make_app")


def load():
    """Returns the application as a function of a request and its response outparam."""
    server = servers.parse(servers.unwrap(sys.argv), read_file) or default_server()
    apply_settings(server)
    entry = server.application
    module, attribute, call = parse(entry)
    module = importlib.import_module(module)
    attribute = attribute or next((name for name in NAMES if callable(getattr(module, name, None))), "app")
    app = operator.attrgetter(attribute)(module)
    if call:
        app = app(*call[0], **call[1])
    elif is_factory(app):
        app = app()
    if not callable(app):
        raise TypeError(f"invalid entry point {entry!r}: expected a WSGI application, got {type(app).__name__}")
    if is_asgi(app):
        hint = f'set `web = "uvicorn {entry}"` under [processes] in coracle.toml'
        raise TypeError(f"{entry} is an ASGI application, but its server is for WSGI: {hint}")
    return wsgi.adapt(frameworks.with_static_files(app))


def default_server():
    """The container has its own arguments, or the host does not run start commands."""
    _, is_served, command = (read_file(START_COMMAND) or "").rpartition(SERVE)
    if not is_served:
        hint = "remove the arguments, and set the start command under [processes] in coracle.toml"
        raise ValueError(f"a service with arguments must be a WSGI application: {hint}")
    return servers.parse(servers.unwrap(shlex.split(os.path.expandvars(command))), read_file)


def apply_settings(server):
    """Applies Gunicorn's settings for the environment, the working directory and the module search path."""
    for variable in server.settings.get("env", ()):
        name, _, value = variable.partition("=")
        os.environ[name] = value
    os.chdir(server.get("chdir") or ".")
    paths = [*filter(None, server.get("pythonpath", "").split(",")), "."]
    sys.path[:0] = [path for path in map(os.path.abspath, paths) if path not in sys.path]


def read_file(path):
    try:
        return Path(path).read_text()
    except FileNotFoundError:
        return None


def parse(entry):
    """Returns the module, the attribute, and the positional and keyword arguments of a call."""
    module, _, expression = entry.partition(":")
    attribute, parenthesis, _ = expression.partition("(")
    try:
        if all(name.isidentifier() for name in f"{module.replace('-', '_')}.{attribute or 'app'}".split(".")):
            if not parenthesis:
                return module, attribute, None
            call = ast.parse(expression, mode="eval").body
            if isinstance(call, ast.Call) and ast.unparse(call.func) == attribute:
                keywords = {keyword.arg: ast.literal_eval(keyword.value) for keyword in call.keywords}
                return module, attribute, (list(map(ast.literal_eval, call.args)), keywords)
    except SyntaxError, ValueError:
        pass
    raise ValueError(f"invalid entry point {entry!r}: expected module:attribute or module:factory(literal arguments)")


def is_factory(app):
    # A wrapper with `*args` accepts any number of arguments.
    return inspect.isroutine(app) and accepts(app, 0) and (app.__name__ in NAMES[2:] or not accepts(app, 100))


def is_asgi(app):
    return any(map(inspect.iscoroutinefunction, (app, app.__call__))) or (accepts(app, 3) and not accepts(app, 2))


def accepts(function, count):
    try:
        inspect.signature(function).bind(*range(count))
    except TypeError, ValueError:
        return False
    return True
