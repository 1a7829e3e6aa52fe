"""The module that componentize-py imports. Its state afterwards is the initial memory of every instance.

No application code runs here. The standard library exists only inside componentize-py, so this also extracts it.
"""

import _imp
import gc
import os
import sys
from importlib import import_module
from importlib.machinery import SourceFileLoader

# Where componentize-py mounts its standard library, its helpers, and our two `--python-path` directories.
SOURCES, OUTPUT = ("/python/", "/bundled/", "/0/"), "/1/"
STDLIB = "/usr/lib/python/stdlib.zip/"
OMITTED = {"__pycache__", "ensurepip", "idlelib", "pydoc_data", "snapshot.py", "tkinter", "turtledemo", "venv"}
# Modules that web frameworks import. Instances share their memory. `startup.prepare` resets any state that they derive
# from the environment or the clock, so check for such state before you add one.
PRELOADED = """
    _strptime argparse ast asyncio base64 calendar concurrent.futures.thread csv dataclasses datetime decimal difflib
    email.message email.parser email.policy email.utils encodings.ascii encodings.cp437 encodings.idna
    encodings.latin_1 encodings.unicode_escape gettext gzip hashlib hmac html.parser http.client http.cookies
    http.server importlib.metadata importlib.resources inspect ipaddress json logging.config mimetypes pathlib pickle
    pkgutil platform pprint random runpy sqlite3 ssl symtable tempfile typing urllib.parse uuid zipfile
"""
# The lengths of the objects that fill the heap's gaps, which end with the smallest allocation.
FILLER_BYTES = (4096, 512, 64, 0)


def relocated(path):
    return next((STDLIB + path.removeprefix(source) for source in SOURCES if path.startswith(source)), path)


def get_relocated_code(loader, name, get_code=SourceFileLoader.get_code):
    code = get_code(loader, name)
    _imp._fix_co_filename(code, relocated(code.co_filename))
    return code


def extract(source, target):
    for entry in os.scandir(source):
        if entry.name in OMITTED:
            continue
        if entry.is_dir():
            os.mkdir(target + entry.name)
            extract(entry.path, f"{target}{entry.name}/")
        elif entry.name.endswith((".py", "LICENSE.txt")):
            with open(entry.path, "rb") as original, open(target + entry.name, "wb") as copy:
                copy.write(original.read())


def relocate(module):
    spec = module.__spec__
    if spec and spec.has_location and relocated(spec.origin) != spec.origin:
        module.__file__ = spec.origin = relocated(spec.origin)
        module.__loader__ = spec.loader = importer.ArchiveLoader(spec.name, spec.origin)
        if paths := spec.submodule_search_locations:
            paths[:] = map(relocated, paths)


def fill_holes() -> list[object]:
    """Allocates the gaps in the heap. A new object then lies next to the previous one, and copies no shared page."""
    end = max(map(id, gc.get_objects()))
    fillers = []
    for size in FILLER_BYTES:
        while id(filler := bytes(size) if size else object()) < end:
            fillers.append(filler)
    return fillers


sys.dont_write_bytecode = True
sys.prefix = sys.exec_prefix = sys.base_prefix = sys.base_exec_prefix = "/usr"
SourceFileLoader.get_code = get_relocated_code
for source in SOURCES:
    extract(source, OUTPUT)

for name in ("network", "hashing", "extensions", "frameworks", "libpq"):
    import_module("coracle_runtime." + name).install()

from coracle_runtime import importer, wasi  # noqa: E402
from coracle_runtime.exports import IncomingHandler, Reusable, Run  # noqa: E402, F401

for name in PRELOADED.split():
    import_module(name)
# The bindings have no files at run time, and a project's world can have any interfaces.
for module in sys.modules["pkgutil"].walk_packages(sys.modules["wit_world"].__path__, "wit_world."):
    import_module(module.name)

import_module("coracle_runtime.sqlite").install()
import_module("coracle_runtime.unavailable").install()

del SourceFileLoader.get_code
for module in list(sys.modules.values()):
    relocate(module)
with open(OUTPUT + "version", "w") as file:
    file.write(sys.version.split()[0])
import_module("coracle_runtime.startup").install()
wasi.replace_finalizer()
# The collector would otherwise write to every object, which copies the shared pages.
gc.collect()
fillers = fill_holes()
gc.freeze()
