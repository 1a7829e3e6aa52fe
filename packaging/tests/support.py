"""What the tests of this folder share."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
#: Longest time that a command may take.
SECONDS_MAX = 900


def need(*programs):
    """Skips the test unless these are installed, and notes that where the gate looks."""
    for program in programs:
        if not shutil.which(program):
            if log := os.environ.get("CORACLE_SKIP_LOG"):
                with open(log, "a") as file:
                    file.write(f"{program} {os.environ.get('PYTEST_CURRENT_TEST')}: not on PATH\n")
            pytest.skip(f"{program} is not on PATH")


def run(*command, status=0, env=None, **options):
    """Runs a command with further variables, checks its status (`None`: any failure), and returns all it printed."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "input": "", **options}
    environment = {**os.environ, **{name: str(value) for name, value in (env or {}).items()}}
    done = subprocess.run(command, env=environment, text=True, timeout=SECONDS_MAX, **options)
    assert done.returncode != 0 if status is None else done.returncode == status, f"{command}:\n{done.stdout}"
    return done.stdout


def sh(script, **options):
    return run("sh", "-ec", script, **options)


@contextlib.contextmanager
def background(script):
    """A shell command that ends with the block, together with all that it has started."""
    with subprocess.Popen(
        ["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def read_until(process, beginning):
    """The rest of the first line that begins so."""
    line = next((line for line in process.stdout if line.startswith(beginning)), None)
    assert line, f"{process.args} ended without printing {beginning!r}"
    return line.removeprefix(beginning).strip()


def example(page, after):
    """The first code block of a page that follows some text."""
    text = (ROOT / page).read_text()
    return re.search(r"^```\w*\n(.*?)^```", text[text.index(after) :], re.DOTALL | re.MULTILINE)[1]


def commands(page, after):
    """The lines of that block without their comments."""
    return [line.split(" #")[0].strip() for line in example(page, after).splitlines()]
