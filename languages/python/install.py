"""Runs on the host. Installs dependencies for the embedded Python: `install.py VERSION PIP_ARGUMENT...`."""

import subprocess
import sys

# pip evaluates environment markers for the running interpreter, even with --python-version. Old releases also check
# Requires-Python against it.
PIP = """
import sys
sys.path[:] = filter(None, sys.path)
import pip, platform, runpy
version = sys.argv.pop(1)
platform.python_version = lambda: version
platform.python_version_tuple = lambda: tuple(version.split("."))
if int(pip.__version__.split(".")[0]) < 25:
    from pip._internal.resolution.resolvelib.candidates import RequiresPythonCandidate as Python
    Python.__init__ = lambda self, _, init=Python.__init__: init(self, tuple(map(int, version.split("."))))
runpy.run_module("pip", run_name="__main__")
"""

version, *arguments = sys.argv[1:]
pip = [sys.executable, "-c", PIP, version, "install", "--quiet", "--disable-pip-version-check"]
pip += ["--no-compile", "--no-warn-conflicts", *arguments]
wheels = subprocess.run(
    [*pip, "--python-version", version, "--only-binary", ":all:"], stderr=subprocess.PIPE, text=True
)
if wheels.returncode:
    # pip builds source distributions only for the running interpreter.
    cause = wheels.stderr.strip().rpartition("\n")[2].replace("ERROR: ", "")
    print(f"warning: failed to install wheels for Python {version}, retrying with sources: {cause}", file=sys.stderr)
    sys.exit(subprocess.call([*pip, "--ignore-requires-python"]))
