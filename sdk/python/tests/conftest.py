"""Tests the package in `src`. `CORACLE_BIN` selects the binary; see also `pytest.ini`."""

import os
import sys
from pathlib import Path

import pytest

SOURCES = Path(__file__).parent.parent / "src"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Creates a project from the given files and returns the command that runs its tests."""
    monkeypatch.setenv("PYTHONPATH", str(SOURCES), prepend=os.pathsep)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.chdir(tmp_path)

    def make(tests, settings=""):
        Path("test_it.py").write_text(tests)
        Path("pytest.ini").write_text(f"[pytest]\n{settings}\n")
        plugins = ["-p", "coracle_cluster.plugin", "-p", "xdist.plugin", "-p", "no:cacheprovider"]
        return [sys.executable, "-m", "pytest", *plugins, f"--basetemp={tmp_path / 'basetemp'}"]

    return make
