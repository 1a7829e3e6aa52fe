"""Manages the `coracle up` child process, which exits with its parent.

The child stops and removes its files when its stdin closes. Only the parent may hold the write end of that pipe,
so that the kernel closes it even if the parent is killed.
"""

import json
import os
import selectors
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence

from ._errors import CoracleError

#: Time to wait for a cluster to stop before killing it.
STOP_TIMEOUT_SECONDS = 60
#: Maximum size of the log tail, to keep test reports readable.
LOG_BYTES_MAX = 64 * 1024

_stdin_pipes: set[int] = set()
# Held during a fork, so that no child gets a pipe that is not yet in the set.
_stdin_pipes_lock = threading.RLock()


def _close_stdin_pipes_in_child() -> None:
    # Close-on-exec does not cover forks without exec, as used by `multiprocessing`.
    while _stdin_pipes:
        os.close(_stdin_pipes.pop())
    _stdin_pipes_lock.release()


os.register_at_fork(
    before=_stdin_pipes_lock.acquire,
    after_in_parent=_stdin_pipes_lock.release,
    after_in_child=_close_stdin_pipes_in_child,
)


class Process:
    """A child process with piped stdin that logs to an anonymous temporary file."""

    def __init__(self, command: Sequence[str]):
        self._owner = os.getpid()
        self._log = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - `stop` closes it
        self._last_log = ""
        with _stdin_pipes_lock:
            stdin, self._stdin_pipe = os.pipe()
            _stdin_pipes.add(self._stdin_pipe)
        try:
            # A separate session lets the cluster clean up if the parent's process group is killed.
            self._child = subprocess.Popen(
                command, stdin=stdin, stdout=subprocess.PIPE, stderr=self._log, start_new_session=True
            )
        except OSError as error:
            self._close_stdin_pipe()
            self._log.close()
            raise CoracleError(f"failed to run {command[0]}: {error}") from error
        finally:
            os.close(stdin)

    def read_ready_line(self, timeout: float) -> dict:
        """Waits for the JSON line with the cluster's connection details."""
        deadline, line = time.monotonic() + timeout, b""
        # `select` does not support the high file descriptor numbers of a large test suite.
        with selectors.PollSelector() as selector:
            selector.register(self._child.stdout, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(deadline - time.monotonic()):
                    raise CoracleError(f"the cluster was not ready within {timeout} s\n{self.logs()}")
                chunk = os.read(self._child.stdout.fileno(), 4096)
                if not chunk:
                    raise CoracleError(f"failed to start the cluster\n{self.logs()}")
                line += chunk
        try:
            return json.loads(line)
        except ValueError:
            raise CoracleError(
                f"invalid output from {self._child.args[0]}: expected JSON, got {line[:200]!r}"
            ) from None

    def logs(self) -> str:
        """Returns the tail of the process's stderr."""
        if self._log.closed:
            return self._last_log
        size = os.fstat(self._log.fileno()).st_size
        return os.pread(self._log.fileno(), LOG_BYTES_MAX, max(0, size - LOG_BYTES_MAX)).decode(errors="replace")

    def stop(self) -> None:
        """Stops the process and waits for it. Does nothing in a forked child, since the parent owns the cluster."""
        if os.getpid() != self._owner or self._log.closed:
            return
        self._close_stdin_pipe()
        try:
            self._child.wait(STOP_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()
            raise CoracleError(f"the cluster did not stop in {STOP_TIMEOUT_SECONDS} s and was killed") from None
        finally:
            self._last_log = self.logs()
            self._child.stdout.close()
            self._log.close()

    def _close_stdin_pipe(self) -> None:
        with _stdin_pipes_lock:
            _stdin_pipes.remove(self._stdin_pipe)
            os.close(self._stdin_pipe)
