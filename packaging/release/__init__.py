"""Release packaging. Each format is a module with a `build(release)` function."""

import argparse
import shutil
from collections.abc import Sequence
from pathlib import Path

from . import checksums, deb, installer, inventory, npm, publishing, tarball, wheel
from .inputs import Release
from .support import ReleaseError, note

__all__ = ["ReleaseError", "build"]

BUILDERS = {"tarball": tarball, "deb": deb, "wheel": wheel, "npm": npm}


def build(arguments: argparse.Namespace, formats: Sequence[str], work: Path) -> list[Path]:
    """Builds in `work` and populates the output directory only after every format succeeds."""
    if arguments.out.exists() and any(arguments.out.iterdir()):
        raise ReleaseError(f"output directory {arguments.out} is not empty")
    release = Release.from_arguments(arguments, work)
    key = checksums.signing_key(work)
    problems = [*publishing.project_problems(key), *publishing.binary_problems(release, key)]
    if arguments.strict:
        publishing.reject(problems)
    for problem in problems:
        note(problem)
    inventory.build(release, arguments.cargo_metadata)
    for name in dict.fromkeys(formats):
        BUILDERS[name].build(release)
    installer.build(release, key)
    checksums.build(release, key)
    arguments.out.mkdir(parents=True, exist_ok=True)
    return [Path(shutil.move(file, arguments.out)) for file in sorted(release.out.iterdir())]
