"""Imports the standard library and dependencies with one read per module, instead of about ten file operations.

Each has a bytecode archive: the offset of the index, the marshaled code objects, and the index, a marshaled dictionary
from source path to offset and size. Sources and package data remain available at their paths.
"""

import functools
import marshal
import os
import sys
from importlib.machinery import FileFinder, SourceFileLoader, SourcelessFileLoader
from importlib.util import spec_from_file_location
from zipimport import zipimporter

STDLIB = "/usr/lib/python/stdlib.zip"
PACKAGES = "/usr/lib/python/site-packages"
TZDATA = "/usr/lib/python/tzdata.zip"
ARCHIVE_SUFFIX = ".bytecode"
HEADER_BYTES = 4


def install():
    sys.path_hooks.insert(0, ArchiveFinder)
    sys.path_importer_cache.clear()
    sys.meta_path.append(TimeZoneFinder)


@functools.cache
class Archive:
    def __init__(self, root):
        try:
            self.file = open(root + ARCHIVE_SUFFIX, "rb", buffering=0)  # noqa: SIM115
        except FileNotFoundError:
            self.index = {}
        else:
            self.file.seek(int.from_bytes(self.file.read(HEADER_BYTES)))
            self.index = marshal.loads(self.file.read())

    def load(self, path):
        offset, size = self.index[path]
        data = b""
        while len(data) < size and (more := os.pread(self.file.fileno(), size - len(data), offset + len(data))):
            data += more
        return marshal.loads(data)


def archive_of(path):
    for root in (PACKAGES, STDLIB):
        if path.startswith(root):
            return Archive(root)
    raise ImportError(f"{path} has no bytecode archive")


class ArchiveFinder(FileFinder):
    def __init__(self, path):
        self.index = archive_of(path).index
        super().__init__(path, (SourceFileLoader, [".py"]), (SourcelessFileLoader, [".pyc"]))

    def find_spec(self, name, target=None):
        stem = f"{self.path}/{name.rpartition('.')[2]}"
        for path, locations in ((stem + "/__init__.py", [stem]), (stem + ".py", None)):
            if path in self.index:
                loader = ArchiveLoader(name, path)
                return spec_from_file_location(name, path, loader=loader, submodule_search_locations=locations)
        return None if stem.startswith(STDLIB) else super().find_spec(name, target)


class ArchiveLoader(SourceFileLoader):
    def get_code(self, name):
        archive = archive_of(self.path)
        # Modules in the snapshot have no bytecode. Only `python -m` and `reload` load them again.
        return archive.load(self.path) if archive.index[self.path] else super().get_code(name)

    def get_data(self, path):
        return zipimporter(STDLIB).get_data(path) if str(path).startswith(STDLIB) else super().get_data(path)


class TimeZoneFinder:
    """Provides `tzdata` unless the project has its own. On `sys.path`, every failed import would search it."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        return zipimporter(TZDATA).find_spec(name) if name == "tzdata" else None
