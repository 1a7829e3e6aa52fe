"""Imports the native extensions that are linked into the interpreter. They have no files at run time."""

import os
import sys
from importlib.machinery import ExtensionFileLoader, PathFinder
from importlib.util import spec_from_file_location

from .hooks import after_import
from .importer import PACKAGES

# Where componentize-py mounts the third `--python-path` directory. A library's path there is its name for `dlopen`.
LIBRARIES = "/2/"
SUFFIX = ".abi3.so"


def install():
    """Runs before the snapshot. An extension takes precedence over a source file of the same name, as in CPython."""
    if os.path.isdir(LIBRARIES):
        modules = {name.removesuffix(SUFFIX) for name in os.listdir(LIBRARIES)}
        sys.meta_path.insert(sys.meta_path.index(PathFinder), ExtensionFinder(modules))
        after_import("numpy.lib._format_impl", stream_array_files)


def stream_array_files(module):
    """`numpy.save` and `numpy.load` need `dup`, which WASI lacks, unless they treat a file as a plain stream."""
    module.isfileobj = lambda file: False


class ExtensionFinder:
    def __init__(self, modules):
        self.modules = modules

    def find_spec(self, name, path=None, target=None):
        if name in self.modules:
            library, locations = name, None
        elif f"{name}.__init__" in self.modules:
            library, locations = f"{name}.__init__", [f"{PACKAGES}/{name.replace('.', '/')}"]
        else:
            return None
        origin = LIBRARIES + library + SUFFIX
        loader = ExtensionFileLoader(name, origin)
        return spec_from_file_location(name, origin, loader=loader, submodule_search_locations=locations)
