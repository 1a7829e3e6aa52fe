"""Generates `install.sh` with the release's download URL and public key."""

import project
from toolenv import ROOT

from .checksums import SigningKey
from .inputs import Release


def build(release: Release, key: SigningKey | None) -> None:
    if not any(release.out.glob("*.tar.gz")):
        return
    script = (ROOT / "packaging/install.sh").read_text()
    for name, value in {"release_url": project.download_url(), "release_key": key.public if key else ""}.items():
        script = script.replace(f"\n{name}=''\n", f"\n{name}='{value}'\n")
    (release.out / "install.sh").write_text(script)
    (release.out / "install.sh").chmod(0o755)
