"""Lets the runtime load in the host's Python, where the bindings that componentize-py generates do not exist."""

import sys
from unittest.mock import Mock

import fake_wasi

sys.modules["coracle_runtime.wasi"] = fake_wasi
# The event loop needs the host's pollables, so only the end-to-end tests cover it.
sys.modules["coracle_runtime.asgi"] = Mock()
