"""Checks the parts of the standard library that need files, and the classification of entry points."""

import datetime
import importlib.metadata
import importlib.resources
import inspect
import mimetypes
import pathlib
import pkgutil
import tempfile
import weakref
import zoneinfo

import flask
from coracle_runtime import entry_point


def check():
    assert datetime.datetime(2020, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Paris")).tzname() == "CEST"
    assert "€".encode("cp1252") == b"\x80"
    assert mimetypes.guess_type("a.css")[0] == "text/css"
    assert importlib.metadata.version("flask").startswith("3.")
    assert importlib.resources.files("werkzeug.debug").joinpath("shared/style.css").read_text()
    assert "cli" in [module.name for module in pkgutil.iter_modules(flask.__path__)]
    assert inspect.getsource(tempfile.mkdtemp).startswith("def mkdtemp")
    assert weakref.finalize.__module__ == "weakref"
    assert pathlib.Path.home().is_absolute()
    with tempfile.TemporaryFile() as file:
        file.write(b"a")

    assert entry_point.parse("a.b:c('d:e', f=1)") == ("a.b", "c", (["d:e"], {"f": 1}))
    assert entry_point.is_factory(lambda config=None: None)
    assert not entry_point.is_factory(lambda *arguments: None)
    assert entry_point.is_asgi(lambda scope, receive, send: None)
    return "ok"
