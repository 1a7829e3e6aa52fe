"""Release inputs, validated before packaging starts."""

import argparse
import os
import re
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import project
from toolenv import ROOT

from .binaries import Binary, inspect
from .support import Files, ReleaseError, files_of, run

SUMMARY = "Kubernetes cluster in one unprivileged binary, with WebAssembly containers"
#: Version formats that sort identically in Cargo, npm, Python and Debian.
VERSION = re.compile(r"(0|[1-9]\d*)(\.(0|[1-9]\d*)){2}(-(alpha|beta|rc)\.(0|[1-9]\d*))?")


@dataclass(frozen=True)
class Release:
    """Validated inputs. `work` is a temporary directory; finished artifacts go in its `out` subdirectory."""

    version: str
    #: Includes agent-only binaries, which ship only as tarballs.
    all_binaries: tuple[Binary, ...]
    completions: dict[str, Path]
    man_pages: Files
    console_licenses: str
    console_page: bytes
    epoch: int
    work: Path

    @classmethod
    def from_arguments(cls, arguments: argparse.Namespace, work: Path) -> Release:
        if not VERSION.fullmatch(project.VERSION):
            raise ReleaseError(f"invalid version {project.VERSION}: expected X.Y.Z or X.Y.Z-(alpha|beta|rc).N")
        binaries = tuple(map(inspect, sorted(arguments.binary)))
        if len({binary.target for binary in binaries}) < len(binaries):
            raise ReleaseError("invalid --binary: duplicate target")
        man_pages: Files = {}
        completions: dict[str, Path] = {}
        if not all(binary.is_agent for binary in binaries):
            man_pages = files_of(arguments.share / "man")
            if "coracle.1" not in man_pages:
                raise ReleaseError(f"{arguments.share}/man/coracle.1 not found\nhint: run `coracle admin man DIR`")
            directory = arguments.share / "completions"
            completions = {shell: _completion(directory, shell) for shell in ("bash", "zsh", "fish")}
        epoch = os.environ.get("SOURCE_DATE_EPOCH") or run("git", "log", "-1", "--format=%ct", cwd=ROOT)
        console = (arguments.share / "console-licenses.txt").read_text("utf-8")
        page = (arguments.share / "console.html").read_bytes()
        (work / "out").mkdir()
        return cls(project.VERSION, binaries, completions, man_pages, console, page, int(epoch), work)

    @property
    def binaries(self) -> list[Binary]:
        """The full binaries, excluding agent-only builds."""
        return [binary for binary in self.all_binaries if not binary.is_agent]

    @property
    def out(self) -> Path:
        return self.work / "out"

    @property
    def date(self) -> datetime:
        return datetime.fromtimestamp(self.epoch, UTC)

    def stem(self, binary: Binary) -> str:
        """The name of a target's tarball and its root directory. Used by `install.sh` and `coracle upgrade`."""
        return f"coracle-{self.version}-{binary.target}"

    def executables(self, binary: Binary) -> Files:
        return {"coracle": binary.path}

    def notices(self, binary: Binary) -> Files:
        """The notices shipped with every binary. `inventory` generates the last two."""
        return {
            "LICENSE": ROOT / "LICENSE",
            "THIRD-PARTY-LICENSES.txt": self.out / f"{self.stem(binary)}.licenses.txt",
            "sbom.cdx.json": self.out / f"{self.stem(binary)}.cdx.json",
        }

    def share(self, zsh_directory: str = "site-functions") -> Files:
        """Completions and man pages, keyed by their standard paths under `share`. Empty without a full binary."""
        if not self.binaries:
            return {}
        return {
            "bash-completion/completions/coracle": self.completions["bash"],
            f"zsh/{zsh_directory}/_coracle": self.completions["zsh"],
            "fish/vendor_completions.d/coracle.fish": self.completions["fish"],
            **{f"man/man1/{name}": page for name, page in self.man_pages.items()},
        }


def _completion(directory: Path, shell: str) -> Path:
    for name in [f"coracle.{shell}", *(["_coracle"] if shell == "zsh" else [])]:
        if (directory / name).is_file():
            return directory / name
    raise ReleaseError(f"{directory}/coracle.{shell} not found\nhint: run `coracle admin completion {shell}`")
