"""Adapts modules when they are imported, so that applications that do not use them pay nothing."""

import importlib.util
import sys

callbacks = {}


def after_import(name, callback):
    """Calls `callback(module)` once the module is imported."""
    if name in sys.modules:
        callback(sys.modules[name])
    else:
        callbacks.setdefault(name, []).append(callback)


class Finder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name not in callbacks:
            return None
        # Without its callbacks, the module is left to the other finders.
        pending = callbacks.pop(name)
        try:
            spec = importlib.util.find_spec(name)
        finally:
            callbacks[name] = pending
        if spec and spec.loader:
            spec.loader = Loader(spec.loader)
        return spec


class Loader:
    def __init__(self, loader):
        self.loader = loader

    def __getattr__(self, name):
        return getattr(self.loader, name)

    def exec_module(self, module):
        spec = module.__spec__
        module.__loader__ = spec.loader = self.loader
        self.loader.exec_module(module)
        for callback in callbacks[spec.name]:
            callback(module)


sys.meta_path.insert(0, Finder)
