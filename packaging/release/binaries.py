"""Reads platform requirements from binaries so that package metadata matches them."""

import re
import struct
from dataclasses import dataclass, replace
from pathlib import Path

from elftools.common.exceptions import ELFError
from elftools.elf.elffile import ELFFile
from macholib import mach_o
from macholib.MachO import MachO

from .support import ReleaseError

TRIPLE = re.compile(r"(x86_64|aarch64)-(?:unknown-(linux)-(gnu|musl)|apple-(darwin))")
#: Target suffix for agent-only binaries.
AGENT = "-agent"
ELF_MACHINES = {"x86_64": "EM_X86_64", "aarch64": "EM_AARCH64"}
MACH_CPU_TYPES = {"x86_64": 0x01000007, "aarch64": 0x0100000C}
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
    os: str
    #: The minimum glibc or macOS version; `None` for a static binary.
    min_version: tuple[int, int] | None
    libraries: tuple[str, ...] = ()
    #: Built with `--no-default-features`.
    is_agent: bool = False

    @property
    def target(self) -> str:
        """The suffix of this binary's artifact names."""
        return self.triple + AGENT * self.is_agent

    @property
    def static(self) -> bool:
        return self.min_version is None

    @property
    def go_arch(self) -> str:
        """The architecture name used by Debian and OCI."""
        return {"x86_64": "amd64", "aarch64": "arm64"}[self.arch]


def inspect(argument: str) -> Binary:
    """Parses `TRIPLE=PATH` or `TRIPLE-agent=PATH` and checks that the binary matches the target."""
    target, _, name = argument.partition("=")
    triple = target.removesuffix(AGENT)
    if not (match := TRIPLE.fullmatch(triple)) or not name:
        raise ReleaseError(f"invalid --binary {argument}: expected TRIPLE=PATH with a triple matching {TRIPLE.pattern}")
    path = Path(name).absolute()
    try:
        binary = _inspect_elf(triple, path, match[1]) if match[2] else _inspect_mach_o(triple, path, match[1])
    except (ELFError, ValueError, struct.error) as error:
        raise ReleaseError(f"{path} is not a valid binary for {triple}: {error}") from error
    if match[3] == "musl" and not binary.static:
        raise ReleaseError(f"{path} is not statically linked, which {triple} requires")
    return replace(binary, is_agent=target != triple)


def _inspect_elf(triple: str, path: Path, arch: str) -> Binary:
    with path.open("rb") as file:
        elf = ELFFile(file)
        if elf["e_machine"] != ELF_MACHINES[arch]:
            raise ValueError(f"unexpected architecture {elf['e_machine']}")
        if not any(elf.iter_segments("PT_INTERP")):
            return Binary(triple, path, arch, "linux", None)
        libraries = [tag.needed for s in elf.iter_segments("PT_DYNAMIC") for tag in s.iter_tags("DT_NEEDED")]
        sections = elf.iter_sections("SHT_GNU_verneed")
        names = [version.name for s in sections for _, versions in s.iter_versions() for version in versions]
    if foreign := [name for name in libraries if not SYSTEM_LIBRARY.fullmatch(name)]:
        raise ValueError(f"depends on non-system libraries: {', '.join(foreign)}")
    glibc = [(int(m[1]), int(m[2])) for name in names if (m := re.match(r"GLIBC_(\d+)\.(\d+)", name))]
    return Binary(triple, path, arch, "linux", max([GLIBC_MIN, *glibc]), tuple(libraries))


def _inspect_mach_o(triple: str, path: Path, arch: str) -> Binary:
    for header in MachO(str(path), allow_unknown_load_commands=True).headers:
        if header.header.cputype != MACH_CPU_TYPES[arch]:
            continue
        for command, fields, _ in header.commands:
            if command.cmd in (mach_o.LC_BUILD_VERSION, mach_o.LC_VERSION_MIN_MACOSX):
                version = fields.minos if command.cmd == mach_o.LC_BUILD_VERSION else fields.version
                return Binary(triple, path, arch, "darwin", (version >> 16, version >> 8 & 0xFF))
    raise ValueError("unexpected architecture or missing minimum macOS version")
