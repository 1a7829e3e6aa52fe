"""What WASI lacks: threads, processes, users, and the standard modules that need a kernel or native code.

Code that only imports such a feature works. Code that tries to start a thread or a process fails, and is logged once,
because libraries often discard the exception.
"""

import _thread
import asyncio
import dis
import errno
import importlib.util
import os
import subprocess
import sys
import threading
import types

from . import hooks, importer, signals
from .wasi import permissions

MODULES = {"ctypes", "ctypes.util", "fcntl", "grp", "mmap", "pwd", "resource", "termios"}
PROCESS_FUNCTIONS = {"execv", "execve", "fork", "forkpty", "popen", "posix_spawn", "spawnv", "system"}
# Further callers are not logged, so that generated code cannot fill the memory.
CALLERS_MAX = 256

reported = set()


def install():
    os.getuid = os.geteuid = lambda: permissions.own_identity().user
    os.getgid = os.getegid = lambda: permissions.own_identity().group
    os.getgroups = lambda: permissions.own_identity().groups
    os.getlogin = user_name
    # As for the first process of a container.
    os.getppid = lambda: 0
    os.kill = signals.kill
    hooks.after_import("getpass", lambda module: setattr(module, "getuser", user_name))
    # Libraries test for these functions, so they must stay undefined.
    os.__getattr__ = missing_os_function
    threading.Thread.start = failing("thread", RuntimeError, "can't start new thread")
    _thread.start_new_thread = threading.Thread.start
    start_process = failing("process", OSError, errno.ENOTSUP, "WebAssembly does not support processes")
    subprocess.Popen.__init__ = asyncio.EventLoop._make_subprocess_transport = start_process
    for name in ("execl", "execle", "execlp", "execlpe", "execvp", "execvpe"):
        setattr(os, name, start_process)
    hooks.after_import("multiprocessing.process", lambda module: setattr(module.BaseProcess, "start", start_process))
    sys.meta_path.insert(0, Finder)


def user_name():
    return os.environ.get("LOGNAME") or os.environ.get("USER") or ("nonroot" if os.getuid() else "root")


def failing(kind, error, *arguments):
    def start(*args, **kwargs):
        report(kind)
        raise error(*arguments)

    return start


def missing_os_function(name):
    frame = sys._getframe(1)
    # `hasattr` and `getattr` are calls.
    if name in PROCESS_FUNCTIONS and current_operation(frame) == "LOAD_ATTR":
        report("process")
    raise AttributeError(f"module 'os' has no attribute {name!r}")


def report(kind):
    frame = sys._getframe()
    while frame.f_back and frame.f_code.co_filename.startswith((importer.STDLIB, "<frozen")):
        frame = frame.f_back
    caller = f"{frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_qualname}"
    if (kind, caller) not in reported and len(reported) < CALLERS_MAX:
        reported.add((kind, caller))
        print(f"warning: {caller} failed to start a {kind}, which WebAssembly does not support", file=sys.stderr)


def current_operation(frame):
    return dis.opname[frame.f_code.co_code[frame.f_lasti]]


class Finder:
    """Provides a placeholder for a missing module, unless the import is in a `try` statement that has a fallback."""

    @classmethod
    def find_spec(cls, name, path=None, target=None):
        if name not in MODULES:
            return None
        frame = sys._getframe(1)
        while frame.f_back and frame.f_code.co_filename.startswith("<frozen importlib"):
            frame = frame.f_back
        if current_operation(frame) != "IMPORT_NAME" or is_in_try_statement(frame):
            return None
        return importlib.util.spec_from_loader(name, cls, is_package=name == "ctypes")

    @staticmethod
    def create_module(spec):
        return MissingModule(spec.name)

    @staticmethod
    def exec_module(module):
        """It has no content."""


def is_in_try_statement(frame):
    return any(entry.start <= frame.f_lasti < entry.end for entry in dis.Bytecode(frame.f_code).exception_entries)


class MissingModule(types.ModuleType):
    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        message = f"{self.__name__}.{name} is not available in WebAssembly"

        def fail(*args, **kwargs):
            raise OSError(errno.ENOSYS, message)

        # A class also works as a base class and in annotations.
        setattr(self, name, type(name, (), {"__new__": fail, "__module__": self.__name__}))
        return getattr(self, name)
