#!/usr/bin/env python3
"""Packages prebuilt binaries as release artifacts, with the version and the address in Cargo.toml.

Output is reproducible. Timestamps come from $SOURCE_DATE_EPOCH, or from the last commit if it is unset.
To sign, set $CORACLE_SIGNING_KEY to an unencrypted minisign secret key. See docs/contributing/releasing.md.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path

import toolenv

FORMATS = ("tarball", "deb", "wheel", "npm")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add(
        "--binary",
        required=True,
        action="extend",
        nargs="+",
        metavar="TRIPLE=PATH",
        help="binary for a target; use TRIPLE-agent=PATH for an agent-only binary",
    )
    add(
        "--share",
        required=True,
        type=Path,
        metavar="DIR",
        help="directory containing completions/, man/, console.html and console-licenses.txt",
    )
    add("--out", required=True, type=Path, metavar="DIR", help="output directory; must be new or empty")
    add("--format", action="append", choices=FORMATS, help="formats to build; default: all")
    add("--strict", action="store_true", help="fail unless the release is fit for publishing")
    add(
        "--cargo-metadata",
        action="append",
        type=Path,
        metavar="FILE",
        help="read saved `cargo metadata` output instead of running Cargo; repeat for each workspace",
    )
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    toolenv.enter()
    import release

    # File modes in packages must not depend on the caller's umask.
    os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(prefix="coracle-package-") as work:
            files = release.build(arguments, arguments.format or FORMATS, Path(work))
    except (release.ReleaseError, OSError) as error:
        sys.exit(f"error: {error}")
    for file in files:
        print(f"{file.stat().st_size:>12,}  {file}")


if __name__ == "__main__":
    main()
