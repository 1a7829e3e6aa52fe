"""Turns the snapshot into a newly started interpreter."""

import functools
import logging
import os
import site
import sys
import time

from . import importer, wasi

# The monotonic time at which the process started, in nanoseconds.
started_at = 0


def install() -> None:
    """Runs before the snapshot, after the last import. It does what does not depend on the process."""
    for stream in (sys.stdout, sys.stderr):
        stream.buffer.write = functools.partial(write_all, stream.buffer.write)
    # libc reports every failure as exit code 1, and counts the time from before the snapshot.
    os._exit = lambda status: wasi.cli_exit.exit_with_code(status & 255)
    time.process_time_ns = lambda: time.monotonic_ns() - started_at
    time.process_time = lambda: time.process_time_ns() / 1e9
    importer.install()


@functools.cache
def prepare():
    """componentize-py has already replaced `os.environ` and `sys.argv`, and seeded `random`."""
    global started_at
    started_at = time.monotonic_ns()
    wasi.restore_finalizer()
    logging._startTime = time.time_ns()
    sys.argv[:] = sys.argv or ["python"]
    # There is no user database for `Path.home` to fall back on.
    os.environ.setdefault("HOME", "/")
    os.chdir(os.environ.get("PWD", "/"))
    extra = filter(None, os.environ.get("PYTHONPATH", "").split(":"))
    sys.path[:] = ["/", *extra, importer.STDLIB, *filter(os.path.isdir, ["/src"])]
    site.addsitedir(importer.PACKAGES, set())


def write_all(write, data):
    """WASI accepts only part of a long write, and an unbuffered text stream would discard the rest."""
    written, data = write(data), bytes(data)
    while written < len(data):
        written += write(memoryview(data)[written:])
    return written
