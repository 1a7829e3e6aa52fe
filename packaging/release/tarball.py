"""Builds a tarball per target with the binaries, license notices and `share`, and one with the monitoring files."""

import project
from toolenv import ROOT

from .inputs import Release
from .support import Files, files_of, prefixed, stage, write_tar

MONITORING = "packaging/monitoring"


def build(release: Release) -> None:
    for binary in release.all_binaries:
        stem = release.stem(binary)
        files = {
            **release.executables(binary),
            **release.notices(binary),
            **prefixed("share", release.share()),
            "README.md": project.published("README.md"),
            "CHANGELOG.md": project.published("CHANGELOG.md"),
        }
        _write(release, stem, files)
    if release.binaries:
        files = {name: project.published(f"{MONITORING}/{name}") for name in files_of(ROOT / MONITORING)}
        _write(release, f"coracle-{release.version}-monitoring", files)


def _write(release: Release, stem: str, files: Files) -> None:
    directory = stage(release.work / f"tarball-{stem}", prefixed(stem, files))
    write_tar(release.out / f"{stem}.tar.gz", directory, release.epoch)
