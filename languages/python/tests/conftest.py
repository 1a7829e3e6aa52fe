"""Lets the runtime load in the host's Python, where the bindings that componentize-py generates do not exist."""

import sys

import fake_wasi

sys.modules["coracle_runtime.wasi"] = fake_wasi
