"""What all formats share: errors, running tools, and folders and archives that have the same bytes every time."""

import gzip
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

#: Names below a folder, and their content: a file to copy, or bytes.
Files = Mapping[str, Path | bytes]

#: The files that are executable, wherever a package has them.
PROGRAMS = ("coracle", "coracle-ci", "cli.js")

#: Level 9 takes three times as long for one percent.
GZIP_LEVEL = 6


class ReleaseError(Exception):
    """The release cannot be made. The message says what to do."""


def note(message: str) -> None:
    """Tells of something that the release lacks."""
    print(f"note: {message}", file=sys.stderr)


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Runs a tool with further variables and returns its output."""
    if not shutil.which(command[0]):
        raise ReleaseError(f"{command[0]} is not installed; docs/contributing/releasing.md lists what is needed")
    environment = {**os.environ, **(env or {})}
    done = subprocess.run(command, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise ReleaseError(f"`{' '.join(map(str, command))}` failed:\n{done.stdout[-2000:]}{done.stderr}")
    return done.stdout


def stage(folder: Path, files: Files) -> Path:
    """Writes files into a folder, with modes that depend on their names alone."""
    for name, content in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            shutil.copyfile(content, path)
        path.chmod(0o755 if path.name in PROGRAMS and "completions" not in name else 0o644)
    return folder


def below(prefix: str, files: Files) -> Files:
    """The same files in a subfolder."""
    return {f"{prefix}/{name}": content for name, content in files.items()}


def files_of(folder: Path) -> Files:
    """All files below a folder."""
    found = (path for path in sorted(folder.rglob("*")) if path.is_file() and "__pycache__" not in path.parts)
    return {path.relative_to(folder).as_posix(): path for path in found}


def write_tar(archive: Path, folder: Path, epoch: int) -> None:
    """Packs what is in a folder: sorted, owned by root, of one date. A name in `.gz` compresses."""

    def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "root", "root"
        member.mtime, member.mode = epoch, member.mode & 0o1777
        return member

    with archive.open("wb") as file:
        stream = gzip.GzipFile("", "wb", GZIP_LEVEL, file, mtime=0) if archive.suffix == ".gz" else file
        with stream, tarfile.open(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for path in sorted(folder.iterdir()):
                tar.add(path, path.name, filter=normalize)
