"""Adapts asyncio, sockets, `ssl` and thread pools to WASI. Each library is patched when it is imported."""

import importlib
import sys

from . import tls
from .hooks import after_import

# A module, and the function in this package that patches it.
PATCHES = {
    "anyio._backends._asyncio": "threads.patch_anyio",
    "asyncio": "event_loop.patch_asyncio",
    "concurrent.futures.thread": "threads.patch_executor",
    "multiprocessing": "threads.patch_multiprocessing",
    "socket": "sockets.patch_socket",
    "threading": "threads.patch_threading",
}


def install():
    sys.modules["_ssl"] = tls
    for name, patch in PATCHES.items():
        after_import(name, lambda module, patch=patch: apply(patch, module))


def apply(patch, module):
    source, function = patch.split(".")
    getattr(importlib.import_module(f".{source}", __package__), function)(module)
