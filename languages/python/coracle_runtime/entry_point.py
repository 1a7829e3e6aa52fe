"""Loads the application that an entry point names: `module`, `module:attribute` or `module:factory(arguments)`."""

import ast
import importlib
import inspect
import operator

from . import asgi, frameworks, wsgi

FILE = "/usr/lib/python/entry-point"
# The attributes to try if the entry point has none.
NAMES = ("application", "app", "create_app", "make_app")


def load():
    """Returns the application as a function of a request and its response outparam."""
    with open(FILE) as file:
        entry = file.read()
    module, attribute, call = parse(entry)
    module = importlib.import_module(module)
    attribute = attribute or next((name for name in NAMES if callable(getattr(module, name, None))), "app")
    app = operator.attrgetter(attribute)(module)
    if call:
        app = app(*call[0], **call[1])
    elif is_factory(app):
        app = app()
    if not callable(app):
        raise TypeError(f"invalid entry point {entry!r}: expected a WSGI or ASGI application, got {type(app).__name__}")
    app = frameworks.with_static_files(app)
    return (asgi if is_asgi(app) else wsgi).adapt(app)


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
    except (SyntaxError, ValueError):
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
    except (TypeError, ValueError):
        return False
    return True
