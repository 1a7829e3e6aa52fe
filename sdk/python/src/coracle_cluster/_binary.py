"""Locates the `coracle` binary."""

import os
import shutil
from pathlib import Path
lazy from importlib import metadata

from ._errors import CoracleError


def find_binary() -> Path:
    """Returns the binary from `$CORACLE_BIN`, this package's wheel or PATH, in that order."""
    if named := os.environ.get("CORACLE_BIN"):
        if found := shutil.which(named):
            return Path(found).absolute()
        raise CoracleError(f"CORACLE_BIN is {named}, which is not an executable file")
    if found := _from_wheel() or shutil.which("coracle"):
        return Path(found).absolute()
    raise CoracleError(
        "failed to find the coracle binary: install a wheel of coracle-cluster for this platform, "
        "put coracle on PATH, or set CORACLE_BIN"
    )


def _from_wheel() -> Path | None:
    """Finds the binary through the wheel's RECORD file, since it may not be on PATH."""
    try:
        files = metadata.files("coracle-cluster") or []
    except metadata.PackageNotFoundError:
        return None
    for file in files:
        if file.name == "coracle" and file.parent.name == "bin":
            # `pip install --target` moves the binary without updating RECORD.
            candidates = [Path(__file__).parent.parent / "bin/coracle", Path(file.locate())]
            return next((path.resolve() for path in candidates if path.is_file()), None)
    return None
