"""Tests the callbacks that adapt modules on import."""

import importlib
import sys

import pytest
from coracle_runtime.hooks import after_import


def test_callback_waits_until_the_module_has_run(tmp_path, monkeypatch):
    (tmp_path / "adapted_later.py").write_text("answer = 7")
    monkeypatch.syspath_prepend(tmp_path)
    seen = []
    after_import("adapted_later", lambda module: seen.append(module.answer))
    assert seen == []
    importlib.import_module("adapted_later")
    assert seen == [7]


def test_callback_runs_immediately_for_an_imported_module():
    seen = []
    after_import("sys", seen.append)
    assert seen == [sys]


def test_missing_module_still_fails_to_import():
    after_import("never_installed", print)
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("never_installed")
