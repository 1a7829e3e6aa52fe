"""Turns the snapshot into a newly started interpreter."""

import functools
import logging
import os
import site
import sys
import time

from . import importer, wasi


@functools.cache
def prepare():
    """componentize-py has already replaced `os.environ` and `sys.argv`, and seeded `random`."""
    wasi.restore_finalizer()
    logging._startTime = time.time_ns()
    sys.argv[:] = sys.argv or ["python"]
    for stream in (sys.stdout, sys.stderr):
        stream.buffer.write = functools.partial(write_all, stream.buffer.write)
    # There is no user database for `Path.home` to fall back on.
    os.environ.setdefault("HOME", "/")
    os.chdir(os.environ.get("PWD", "/"))
    extra = filter(None, os.environ.get("PYTHONPATH", "").split(":"))
    sys.path[:] = ["/", *extra, importer.STDLIB, *filter(os.path.isdir, ["/src"])]
    importer.install()
    site.addsitedir(importer.PACKAGES, set())


def write_all(write, data):
    """WASI accepts only part of a long write, and an unbuffered text stream would discard the rest."""
    written, data = write(data), bytes(data)
    while written < len(data):
        written += write(memoryview(data)[written:])
    return written
