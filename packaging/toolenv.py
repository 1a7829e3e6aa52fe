"""Provides the dependencies in `requirements.txt` without modifying the system Python."""

import os
import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
REQUIREMENTS = ROOT / "packaging/requirements.txt"
TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").absolute()


def enter() -> None:
    """Re-executes the script in a virtual environment unless the dependencies are already installed."""
    if sys.version_info < (3, 15):  # noqa: UP036 - reports unsupported versions
        sys.exit("error: Python 3.15 or later is required")
    if _has_tools():
        return
    venv = TARGET_DIR / "packaging-venv"
    python = venv / "bin/python"
    if Path(sys.prefix).resolve() == venv.resolve():
        print(f"installing {REQUIREMENTS.name} into {venv}", file=sys.stderr)
        if subprocess.run([python, "-m", "pip", "install", "-q", "-r", REQUIREMENTS]).returncode or not _has_tools():
            sys.exit(f"error: failed to install {REQUIREMENTS}")
    elif not _is_current(venv) and subprocess.run([sys.executable, "-m", "venv", "--clear", venv]).returncode:
        sys.exit(f"error: failed to create {venv}")
    os.execv(python, [python, *sys.argv])


def _is_current(venv: Path) -> bool:
    """Whether a virtual environment is complete and uses this interpreter."""
    return (venv / "bin/pip").exists() and (venv / "bin/python").resolve() == Path(sys.executable).resolve()


def _has_tools() -> bool:
    pins = re.findall(r"^([\w-]+)(?:\[.*\])?==(\S+)", REQUIREMENTS.read_text(), re.MULTILINE)
    try:
        return all(metadata.version(name) == version for name, version in pins)
    except metadata.PackageNotFoundError:
        return False
