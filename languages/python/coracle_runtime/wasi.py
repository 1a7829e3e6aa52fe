"""The bindings that componentize-py generates. Their names depend on the other interfaces of the world."""

import importlib
import importlib.util
import weakref

import _coracle_send
from componentize_py_types import Err, Ok  # noqa: F401


def interface(package, name):
    names = (f"wasi_{package}_{name}_0_2_12", f"wasi_{package}_{name}", f"coracle_{package}_{name}", name)
    modules = (f"wit_world.imports.{candidate}" for candidate in names)
    return importlib.import_module(next(filter(importlib.util.find_spec, modules)))


http = interface("http", "types")
poll, streams = interface("io", "poll"), interface("io", "streams")
cli_exit = interface("cli", "exit")
lifecycle = interface("lifecycle", "stop")
permissions = interface("permissions", "permissions")
processes = interface("process", "processes")
sessions = interface("tls", "sessions")

HEADER_ERRORS = (http.HeaderError_InvalidSyntax, http.HeaderError_Forbidden, http.HeaderError_Immutable)


def write(stream, data):
    if _coracle_send.write(stream.handle, data):
        raise Err(streams.StreamError_Closed())


def append(fields, name, value):
    if error := _coracle_send.append(fields.handle, name, value):
        raise Err(HEADER_ERRORS[error - 1]())


def tls_receive(session, ciphertext):
    _coracle_send.receive(session.handle, ciphertext)


def tls_send(session, plaintext):
    _coracle_send.send(session.handle, plaintext)


def from_list(entries, create=http.Fields.from_list):
    fields = create([])
    for name, value in entries:
        append(fields, name, value)
    return fields


# The generated methods leak their arguments: see send.wat.
streams.OutputStream.write, http.Fields.append, http.Fields.from_list = write, append, staticmethod(from_list)


class Finalizer:
    """Drops a resource with the object that owns it, at a fraction of the cost of `weakref.finalize`."""

    __slots__ = ("state",)

    def __init__(self, owner, drop, kind, handle):
        self.state = None, drop, (kind, handle), None

    def detach(self):
        state, self.state = self.state, None
        return state

    def __del__(self):
        if state := self.state:
            state[1](*state[2])


def replace_finalizer():
    """componentize-py looks up `weakref.finalize` once, just before it takes the snapshot."""
    weakref.finalize = Finalizer


def restore_finalizer(original=weakref.finalize):
    weakref.finalize = original
