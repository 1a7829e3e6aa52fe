#!/usr/bin/env python3
"""Checks that a tag can be published, before anything is built, and prints the public key that binaries must embed.

Set $CORACLE_SIGNING_KEY to an unencrypted minisign secret key.
"""

import argparse
import sys
import tempfile
from pathlib import Path

import toolenv


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", help="the tag to publish; default: the tag of the version in Cargo.toml")
    parser.add_argument("--repository", metavar="URL", help="the repository that will host the release")
    parser.add_argument("--notes", type=Path, metavar="FILE", help="write the release notes to this file")
    arguments = parser.parse_args()
    toolenv.enter()
    from release import ReleaseError, checksums, notes, publishing

    try:
        with tempfile.TemporaryDirectory(prefix="coracle-preflight-") as work:
            key = checksums.signing_key(Path(work))
        publishing.reject(publishing.project_problems(key, arguments.tag, arguments.repository))
        if arguments.notes:
            arguments.notes.write_text(notes.render(key.public), "utf-8")
    except (ReleaseError, OSError) as error:
        sys.exit(f"error: {error}")
    print(key.public)


if __name__ == "__main__":
    main()
