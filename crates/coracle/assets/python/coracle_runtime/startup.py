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
    os.chdir(os.environ.get("PWD", "/"))
    extra = filter(None, os.environ.get("PYTHONPATH", "").split(":"))
    sys.path[:] = ["/", *extra, importer.STDLIB, *filter(os.path.isdir, ["/src"])]
    importer.install()
    site.addsitedir(importer.PACKAGES, set())
