"""Manages the `coracle up` child process, which exits with its parent.

It stops and removes its files when its standard input ends. Only this process may hold the other end of that pipe,
so that the kernel closes it however we die.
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

#: Longest time that a cluster may take to stop; then it is killed.
STOP_SECONDS_MAX = 60
#: How much of the end of the log is shown; a cluster that logs a lot must not flood a test report.
LOG_BYTES_MAX = 64 * 1024

_lifelines: set[int] = set()
# Held during a fork, so that no child gets a pipe that is not yet in the set.
_lifelines_lock = threading.RLock()


def _close_lifelines_in_child() -> None:
    # Close-on-exec does not cover forks without exec, as used by `multiprocessing`.
    while _lifelines:
        os.close(_lifelines.pop())
    _lifelines_lock.release()


os.register_at_fork(
    before=_lifelines_lock.acquire,
    after_in_parent=_lifelines_lock.release,
    after_in_child=_close_lifelines_in_child,
)


class Process:
    """A child process with piped stdin that logs to an anonymous temporary file."""

    def __init__(self, command: Sequence[str]):
        self._owner = os.getpid()
        self._log = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - `stop` closes it
        self._last_log = ""
        with _lifelines_lock:
            stdin, self._lifeline = os.pipe()
            _lifelines.add(self._lifeline)
        try:
            # A separate session lets the cluster clean up if the parent's process group is killed.
            self._child = subprocess.Popen(
                command, stdin=stdin, stdout=subprocess.PIPE, stderr=self._log, start_new_session=True
            )
        except OSError as error:
            self._close_lifeline()
            self._log.close()
            raise CoracleError(f"cannot run {command[0]}: {error}") from error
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
                    raise CoracleError(f"the cluster did not start\n{self.logs()}")
                line += chunk
        try:
            return json.loads(line)
        except ValueError:
            raise CoracleError(f"{self._child.args[0]} is not Coracle: it printed {line[:200]!r}") from None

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
        self._close_lifeline()
        try:
            self._child.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()
            raise CoracleError(f"the cluster did not stop in {STOP_SECONDS_MAX} s and was killed") from None
        finally:
            self._last_log = self.logs()
            self._child.stdout.close()
            self._log.close()

    def _close_lifeline(self) -> None:
        with _lifelines_lock:
            _lifelines.remove(self._lifeline)
            os.close(self._lifeline)
