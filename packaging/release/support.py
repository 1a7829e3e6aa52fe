"""Shared helpers for errors, subprocesses and reproducible archives."""

import gzip
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

#: Maps relative paths to their content: a file to copy, or bytes.
type Files = Mapping[str, Path | bytes]

#: File names that are marked executable in every package.
EXECUTABLES = ("coracle", "cli.js")

#: Level 9 takes three times as long and saves only 1%.
GZIP_LEVEL = 6


class ReleaseError(Exception):
    """Packaging failed."""


def note(message: str) -> None:
    """Reports an omission from the release."""
    print(f"note: {message}", file=sys.stderr)


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Runs a tool with extra environment variables and returns its output."""
    if not shutil.which(command[0]):
        raise ReleaseError(f"{command[0]} is not installed\nhint: see docs/contributing/releasing.md")
    environment = {**os.environ, **(env or {})}
    result = subprocess.run(command, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode != 0:
        raise ReleaseError(f"`{' '.join(map(str, command))}` failed:\n{result.stdout[-2000:]}{result.stderr}")
    return result.stdout


def stage(directory: Path, files: Files) -> Path:
    """Writes files to a directory, deriving their modes from their names."""
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            shutil.copyfile(content, path)
        path.chmod(0o755 if path.name in EXECUTABLES and "completions" not in name else 0o644)
    return directory


def prefixed(prefix: str, files: Files) -> Files:
    """Prefixes each path with a subdirectory."""
    return {f"{prefix}/{name}": content for name, content in files.items()}


def files_of(directory: Path) -> Files:
    """Returns all files under a directory."""
    found = (path for path in sorted(directory.rglob("*")) if path.is_file() and "__pycache__" not in path.parts)
    return {path.relative_to(directory).as_posix(): path for path in found}


def write_tar(archive: Path, directory: Path, epoch: int) -> None:
    """Creates a reproducible `.tar.gz` archive of a directory."""

    def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "root", "root"
        member.mtime, member.mode = epoch, member.mode & 0o777
        return member

    with archive.open("wb") as file:
        stream = gzip.GzipFile("", "wb", GZIP_LEVEL, file, mtime=0)
        with stream, tarfile.open(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for path in sorted(directory.iterdir()):
                tar.add(path, path.name, filter=normalize)
