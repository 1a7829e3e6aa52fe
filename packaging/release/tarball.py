"""Builds a tarball per target with the binaries, license notices and `share`."""

from toolenv import ROOT

from .inputs import Release
from .support import prefixed, stage, write_tar


def build(release: Release) -> None:
    for binary in release.all_binaries:
        stem = release.stem(binary)
        files = {
            **release.executables(binary),
            **release.notices(binary),
            **prefixed("share", release.share()),
            "README.md": ROOT / "README.md",
            "CHANGELOG.md": ROOT / "CHANGELOG.md",
        }
        directory = stage(release.work / f"tarball-{binary.target}", prefixed(stem, files))
        write_tar(release.out / f"{stem}.tar.gz", directory, release.epoch)
