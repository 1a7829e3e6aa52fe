"""Runs on the host. Installs dependencies for the embedded Python: `install.py VERSION OMITTED PIP_ARGUMENT...`.

OMITTED lists distributions, separated by commas, that others may depend on but that are not installed. Those that one
does depend on are printed.

Without `--platform`, this accepts the Linux wheels of any Python version, since the build uses only their Python files.
Projects often pin releases that have no wheel for the embedded version. pip has no option for that, and evaluates
environment markers for the running interpreter even with `--python-version`, so this script adjusts both.
"""

import platform
import runpy
import sys

# The newest glibc that a wheel may need, and the oldest Python that it may be for.
GLIBC_MINOR_MAX = 45
PYTHON_MINOR_MIN = 7
# Earlier releases check Requires-Python against the running interpreter.
PIP_MAJOR_MIN = 25

# The project's modules must not replace pip's.
del sys.path[0]
version, omitted, *arguments = sys.argv[1:]
numbers = tuple(map(int, version.split(".")))
platform.python_version = lambda: version
platform.python_version_tuple = lambda: tuple(version.split("."))

import pip  # noqa: E402

if int(pip.__version__.split(".")[0]) < PIP_MAJOR_MIN:
    sys.exit(
        f"error: unsupported pip version {pip.__version__}: expected {PIP_MAJOR_MIN} or later\n"
        "hint: run `python3 -m pip install --upgrade pip`"
    )

from pip._internal.utils import compatibility_tags  # noqa: E402


def linux_tags(*args, get_supported=compatibility_tags.get_supported, **kwargs):
    platforms = [f"manylinux_2_{minor}_x86_64" for minor in range(GLIBC_MINOR_MAX, 16, -1)] + ["manylinux2014_x86_64"]
    minors = range(numbers[1], PYTHON_MINOR_MIN - 1, -1)
    tags = [tag for minor in minors for tag in get_supported(f"3{minor}", platforms, "cp", [f"cp3{minor}"])]
    return sorted(dict.fromkeys(tags), key=lambda tag: tag.platform != "any")


if "--platform" not in arguments:
    compatibility_tags.get_supported = linux_tags

from pip._internal.cli import cmdoptions  # noqa: E402
from pip._internal.resolution.resolvelib.provider import PipProvider  # noqa: E402


def get_dependencies(provider, candidate, get_all=PipProvider.get_dependencies):
    dependencies = list(get_all(provider, candidate))
    skipped = [dependency for dependency in dependencies if dependency.project_name in omitted.split(",")]
    for dependency in skipped:
        print(dependency.project_name)
    return [dependency for dependency in dependencies if dependency not in skipped]


PipProvider.get_dependencies = get_dependencies
# pip would otherwise reject source distributions, most of which contain only Python.
cmdoptions.check_dist_restriction = lambda *args, **kwargs: None
sys.argv[1:] = ["install", "--quiet", "--disable-pip-version-check", "--no-compile", "--no-warn-conflicts"]
sys.argv += ["--python-version", version, *arguments]
runpy.run_module("pip", run_name="__main__")
