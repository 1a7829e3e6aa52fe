"""Builds a Debian package per Linux architecture with `dpkg-deb`. The package starts no services."""

import gzip
import math
import os

import project

from .binaries import Binary
from .inputs import SUMMARY, Release
from .support import files_of, prefixed, run, stage

COPYRIGHT = b"""Copyright the Coracle authors.

Licensed under the Apache License, Version 2.0: /usr/share/common-licenses/Apache-2.0
For the licenses of bundled libraries, see THIRD-PARTY-LICENSES.txt
"""


def build(release: Release) -> None:
    # A tilde sorts a release candidate before its release.
    version = release.version.replace("-", "~")
    for binary in release.binaries:
        share = release.share(zsh_directory="vendor-completions")
        documents = {name: file for name, file in release.notices(binary).items() if name != "LICENSE"}
        documents |= {"copyright": COPYRIGHT, "changelog.gz": _compress(project.published("CHANGELOG.md"))}
        files = {
            **prefixed("usr/bin", release.executables(binary)),
            **prefixed("usr/share/doc/coracle", documents),
            **{f"usr/share/{name}": file for name, file in share.items() if not name.startswith("man/")},
            **{
                f"usr/share/{name}.gz": _compress(file.read_bytes())
                for name, file in share.items()
                if name.startswith("man/")
            },
        }
        directory = stage(release.work / f"deb-{binary.triple}", files)
        size_kib = sum(math.ceil(file.stat().st_size / 1024) for file in files_of(directory).values())
        stage(directory, {"DEBIAN/control": _control(release, binary, version, size_kib).encode()})
        # dpkg-deb only clamps timestamps that are later than SOURCE_DATE_EPOCH.
        for path in [directory, *directory.rglob("*")]:
            os.utime(path, (release.epoch, release.epoch))
        # Avoid a tilde in the file name, because hosting sites rename such files.
        package = release.out / f"coracle_{release.version}_{binary.go_arch}.deb"
        env = {"SOURCE_DATE_EPOCH": str(release.epoch)}
        run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", directory, package, env=env)


def _compress(content: bytes) -> bytes:
    # Debian Policy requires the highest level for manual pages and changelogs.
    return gzip.compress(content, compresslevel=9)


def _control(release: Release, binary: Binary, version: str, size_kib: int) -> str:
    depends = ["libc6 (>= {}.{})".format(*binary.min_version)]
    if "libgcc_s.so.1" in binary.libraries:
        depends.append("libgcc-s1 | libgcc1")
    fields = {
        "Package": "coracle",
        "Version": version,
        "Architecture": binary.go_arch,
        "Maintainer": "The Coracle maintainers",
        "Homepage": project.REPOSITORY,
        "Installed-Size": size_kib,
        "Depends": ", ".join(depends),
        "Recommends": "ca-certificates",
        "Suggests": "kubectl | kubernetes-client",
        "Section": "admin",
        "Priority": "optional",
        "Description": f"{SUMMARY}\n Coracle runs the API server, controllers, scheduler and nodes in one binary.\n"
        " It needs neither root nor a container engine: every container is a WASI\n sandbox.",
    }
    return "".join(f"{name}: {value}\n" for name, value in fields.items() if value)
