"""Writes `SHA256SUMS` and signs it with minisign. Also signs the tarballs, for `cargo binstall`."""

import hashlib
import os
import tomllib
from dataclasses import dataclass
from pathlib import Path

from toolenv import ROOT

from .inputs import Release
from .support import ReleaseError, note, run

MANIFEST = "crates/coracle/Cargo.toml"


@dataclass(frozen=True)
class SigningKey:
    secret_file: Path
    public: str


def signing_key(release: Release) -> SigningKey | None:
    """Reads `$CORACLE_SIGNING_KEY` and unsets it so that child processes do not inherit it."""
    secret = os.environ.pop("CORACLE_SIGNING_KEY", "").strip()
    if not secret:
        note("nothing is signed: set CORACLE_SIGNING_KEY to the text of a key from `minisign -G -W`")
        return None
    secret_file, public_file = release.work / "minisign.key", release.out / "minisign.pub"
    secret_file.touch(0o600)
    secret_file.write_text(f"{secret}\n")
    try:
        run("minisign", "-R", "-s", secret_file, "-p", public_file)
    except ReleaseError as error:
        raise ReleaseError(f"CORACLE_SIGNING_KEY must be the text of a key without a password: {error}") from error
    public = public_file.read_text().split()[-1]
    binstall = tomllib.loads((ROOT / MANIFEST).read_text())["package"]["metadata"]["binstall"]
    if binstall.get("signing", {}).get("pubkey") != public:
        note(f'`cargo binstall` cannot verify this release: {MANIFEST} does not have pubkey = "{public}"')
    return SigningKey(secret_file, public)


def build(release: Release, key: SigningKey | None) -> None:
    lines = []
    for path in sorted(release.out.iterdir()):
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    sums = release.out / "SHA256SUMS"
    sums.write_text("".join(lines))
    if not key:
        return
    for path in [sums, *release.out.glob("*.tar.gz")]:
        # The default comment contains a timestamp, which is not reproducible.
        comment = f"coracle {release.version} {path.name}"
        run("minisign", "-S", "-s", key.secret_file, "-t", comment, "-m", path, "-x", f"{path}.sig")
