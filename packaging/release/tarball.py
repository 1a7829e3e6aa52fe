"""Builds a tarball per target with the binaries, license notices and `share`."""

from toolenv import ROOT

from .inputs import Release
from .support import below, stage, write_tar


def build(release: Release) -> None:
    for binary in release.all_binaries:
        stem = release.stem(binary)
        files = {
            **release.programs(binary),
            **release.notices(binary),
            **below("share", release.share()),
            "README.md": ROOT / "README.md",
            "CHANGELOG.md": ROOT / "CHANGELOG.md",
        }
        folder = stage(release.work / f"tarball-{binary.target}", below(stem, files))
        write_tar(release.out / f"{stem}.tar.gz", folder, release.epoch)
