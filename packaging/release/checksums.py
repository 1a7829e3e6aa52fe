"""Writes `SHA256SUMS` and signs it with minisign. That signature covers every artifact."""

import hashlib
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from .inputs import Release
from .support import ReleaseError, run


@dataclass(frozen=True)
class SigningKey:
    secret_file: Path
    public_file: Path
    public: str


def signing_key(work: Path) -> SigningKey | None:
    """Reads `$CORACLE_SIGNING_KEY` and unsets it so that child processes do not inherit it."""
    secret = os.environ.pop("CORACLE_SIGNING_KEY", "").strip()
    if not secret:
        return None
    secret_file, public_file = work / "minisign.key", work / "minisign.pub"
    secret_file.touch(0o600)
    secret_file.write_text(f"{secret}\n")
    try:
        run("minisign", "-R", "-s", secret_file, "-p", public_file)
    except ReleaseError as error:
        raise ReleaseError(f"invalid CORACLE_SIGNING_KEY: expected an unencrypted minisign key: {error}") from error
    public = public_file.read_text().split()[-1]
    if (embedded := os.environ.get("CORACLE_RELEASE_KEY", "").strip()) and embedded != public:
        raise ReleaseError(f"CORACLE_RELEASE_KEY does not match CORACLE_SIGNING_KEY, whose public key is {public}")
    return SigningKey(secret_file, public_file, public)


def build(release: Release, key: SigningKey | None) -> None:
    if key:
        shutil.copy(key.public_file, release.out)
    lines = []
    for path in sorted(release.out.iterdir()):
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    sums = release.out / "SHA256SUMS"
    sums.write_text("".join(lines))
    if key:
        # The default comment contains a timestamp, which is not reproducible.
        comment = f"coracle {release.version} {sums.name}"
        run("minisign", "-S", "-s", key.secret_file, "-t", comment, "-m", sums, "-x", f"{sums}.sig")
