"""Shared test helpers."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
#: Timeout for each command.
TIMEOUT_SECONDS = 900
FREE_PORTS = "--port 0 --gateway-http-port 0 --gateway-https-port 0"


def require_tools(*tools):
    """Skips the test and records the skip unless these tools are installed."""
    for tool in tools:
        if not shutil.which(tool):
            if log := os.environ.get("CORACLE_SKIP_LOG"):
                with open(log, "a") as file:
                    file.write(f"{tool} {os.environ.get('PYTEST_CURRENT_TEST')}: not on PATH\n")
            pytest.skip(f"{tool} is not on PATH")


def run(*command, status=0, env=None, **options):
    """Runs a command, checks its exit status (`None` expects any failure) and returns its output."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "input": "", **options}
    environment = {**os.environ, **{name: str(value) for name, value in (env or {}).items()}}
    result = subprocess.run(command, env=environment, text=True, timeout=TIMEOUT_SECONDS, **options)
    assert result.returncode != 0 if status is None else result.returncode == status, f"{command}:\n{result.stdout}"
    return result.stdout


def sh(script, **options):
    return run("sh", "-ec", script, **options)


@contextlib.contextmanager
def background(script):
    """Runs a shell command and terminates it and its children when the block exits."""
    with subprocess.Popen(
        ["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def read_until(process, prefix):
    """Returns the rest of the first line with the given prefix."""
    line = next((line for line in process.stdout if line.startswith(prefix)), None)
    assert line, f"{process.args} exited without printing {prefix!r}"
    return line.removeprefix(prefix).strip()


def example(page, after):
    """Returns the first code block in `page` that follows the text `after`."""
    text = (ROOT / page).read_text()
    return re.search(r"^```\w*\n(.*?)^```", text[text.index(after) :], re.DOTALL | re.MULTILINE)[1]


def commands(page, after):
    """Returns the lines of an example without comments."""
    return [line.split(" #")[0].strip() for line in example(page, after).splitlines()]
