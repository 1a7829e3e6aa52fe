"""Reads platform requirements from binaries so that package metadata matches them."""

import re
import struct
from dataclasses import dataclass, replace
from pathlib import Path

from elftools.common.exceptions import ELFError
from elftools.elf.elffile import ELFFile

from .support import ReleaseError

TRIPLE = re.compile(r"(x86_64|aarch64)-unknown-linux-gnu")
#: Target suffix for agent-only binaries.
AGENT = "-agent"
ELF_MACHINES = {"x86_64": "EM_X86_64", "aarch64": "EM_AARCH64"}
#: Libraries available on every glibc system, according to manylinux.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux-[\w-]+)\.so\.\d")
#: The oldest glibc version that Rust supports.
GLIBC_MIN = (2, 17)


@dataclass(frozen=True)
class Binary:
    """The binary for one target."""

    triple: str
    path: Path
    arch: str
    #: The minimum glibc version.
    min_version: tuple[int, int]
    libraries: tuple[str, ...]
    #: Built with `--no-default-features`.
    is_agent: bool = False

    @property
    def target(self) -> str:
        """The suffix of this binary's artifact names."""
        return self.triple + AGENT * self.is_agent

    @property
    def go_arch(self) -> str:
        """The architecture name used by Debian."""
        return {"x86_64": "amd64", "aarch64": "arm64"}[self.arch]


def inspect(argument: str) -> Binary:
    """Parses `TRIPLE=PATH` or `TRIPLE-agent=PATH` and checks that the binary matches the target."""
    target, _, name = argument.partition("=")
    triple = target.removesuffix(AGENT)
    if not (match := TRIPLE.fullmatch(triple)) or not name:
        raise ReleaseError(f"invalid --binary {argument}: expected TRIPLE=PATH with a triple matching {TRIPLE.pattern}")
    path = Path(name).absolute()
    try:
        binary = _inspect_elf(triple, path, match[1])
    except (ELFError, ValueError, struct.error) as error:
        raise ReleaseError(f"{path} is not a valid binary for {triple}: {error}") from error
    return replace(binary, is_agent=target != triple)


def _inspect_elf(triple: str, path: Path, arch: str) -> Binary:
    with path.open("rb") as file:
        elf = ELFFile(file)
        if elf["e_machine"] != ELF_MACHINES[arch]:
            raise ValueError(f"unexpected architecture {elf['e_machine']}")
        if not any(elf.iter_segments("PT_INTERP")):
            raise ValueError("expected a dynamically linked executable")
        libraries = [tag.needed for s in elf.iter_segments("PT_DYNAMIC") for tag in s.iter_tags("DT_NEEDED")]
        sections = elf.iter_sections("SHT_GNU_verneed")
        names = [version.name for s in sections for _, versions in s.iter_versions() for version in versions]
    if foreign := [name for name in libraries if not SYSTEM_LIBRARY.fullmatch(name)]:
        raise ValueError(f"depends on non-system libraries: {', '.join(foreign)}")
    glibc = [(int(m[1]), int(m[2])) for name in names if (m := re.match(r"GLIBC_(\d+)\.(\d+)", name))]
    return Binary(triple, path, arch, max([GLIBC_MIN, *glibc]), tuple(libraries))
