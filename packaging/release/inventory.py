"""Generates a CycloneDX SBOM and third-party license notices from `cargo metadata`.

The dependencies of the embedded images and samples are included. The list is a superset: it can include
crates enabled only by tests or, for agent-only binaries, by the server. Vite reports the console's dependencies.
"""

import json
import os
import re
import tomllib
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from cyclonedx.model import HashAlgorithm, HashType
from cyclonedx.model.bom import Bom, BomMetaData
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.model.license import LicenseExpression
from cyclonedx.output.json import JsonV1Dot5
from packageurl import PackageURL
from toolenv import ROOT

from .binaries import Binary
from .inputs import Release
from .support import ReleaseError, run

LICENSE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
BUNDLED = re.compile(r"^## (\S+) - (\S+) \((.+)\)$", re.MULTILINE)
SOURCE_SUFFIXES = (".rs", ".py", ".sh", ".toml", ".json", ".yml", ".yaml")

PREFACE = """\
Coracle contains the following crates, as well as Rust's standard library (MIT OR Apache-2.0).
`cargo info NAME@VERSION` fetches the source of each. Their license texts follow the list.
"""


@dataclass
class Crate:
    """A Cargo package and its runtime dependencies."""

    package: dict
    checksum: str | None
    is_root: bool
    dependencies: set[str] = field(default_factory=set)

    @property
    def license(self) -> str | None:
        # Old crates write `MIT/Apache-2.0`.
        return self.package["license"] and re.sub(r"\s*/\s*", " OR ", self.package["license"])


def build(release: Release, saved_metadata: list[Path] | None) -> None:
    console = release.console_licenses
    for binary in release.all_binaries:
        if saved_metadata:
            workspaces = [json.loads(file.read_text()) for file in saved_metadata]
        else:
            workspaces = [_cargo_metadata(ROOT, binary.triple)]
            for guests in ("images", "wasm-samples"):
                workspaces.append(_cargo_metadata(ROOT / guests, "wasm32-wasip1", "wasm32-wasip2"))
        crates: dict[str, Crate] = {}
        for workspace in workspaces:
            _collect(workspace, crates)
        crates = dict(sorted(crates.items()))
        notices = release.notices(binary)
        notices["sbom.cdx.json"].write_text(_sbom(release, binary, crates, console), encoding="utf-8")
        licenses = f"{_licenses(crates)}\n{'=' * 80}\nThe web console\n{'-' * 80}\n{console}"
        notices["THIRD-PARTY-LICENSES.txt"].write_text(licenses, encoding="utf-8")


def _cargo_metadata(workspace: Path, *triples: str) -> dict:
    cargo, platforms = os.environ.get("CARGO", "cargo"), [f"--filter-platform={triple}" for triple in triples]
    return json.loads(run(cargo, "metadata", "--format-version=1", "--locked", *platforms, cwd=workspace))


def _collect(workspace: dict, crates: dict[str, Crate]) -> None:
    """Adds the default members' runtime dependencies, keyed by `name@version` since Cargo IDs contain paths."""
    packages = {package["id"]: package for package in workspace["packages"]}
    nodes = {node["id"]: node for node in workspace["resolve"]["nodes"]}
    keys = {identifier: f"{package['name']}@{package['version']}" for identifier, package in packages.items()}
    locked = tomllib.loads((Path(workspace["workspace_root"]) / "Cargo.lock").read_text())["package"]
    checksums = {f"{package['name']}@{package['version']}": package.get("checksum") for package in locked}
    roots = workspace["workspace_default_members"]
    pending, seen = list(roots), set(roots)
    while pending:
        identifier = pending.pop()
        key = keys[identifier]
        crate = crates.setdefault(key, Crate(packages[identifier], checksums[key], identifier in roots))
        normal = {d["pkg"] for d in nodes[identifier]["deps"] if any(k["kind"] is None for k in d["dep_kinds"])}
        crate.dependencies |= {keys[dependency] for dependency in normal}
        pending += normal - seen
        seen |= normal


def _sbom(release: Release, binary: Binary, crates: dict[str, Crate], console: str) -> str:
    components = {
        key: Component(
            bom_ref=key,
            name=crate.package["name"],
            version=crate.package["version"],
            # Workspace crates are unpublished, so their names may refer to unrelated crates in a registry.
            purl=crate.package["source"] and PackageURL("cargo", None, *key.split("@")),
            licenses=[LicenseExpression(crate.license)] if crate.license else [],
            hashes=[HashType(alg=HashAlgorithm.SHA_256, content=crate.checksum)] if crate.checksum else [],
        )
        for key, crate in crates.items()
    }
    bundled = [
        Component(
            bom_ref=f"npm:{name}@{version}",
            name=name,
            version=version,
            purl=PackageURL.from_string(f"pkg:npm/{name.replace('@', '%40')}@{version}"),
            licenses=[LicenseExpression(expression)],
        )
        for name, version, expression in BUNDLED.findall(console)
    ]
    stem = release.stem(binary)
    application = Component(bom_ref=stem, name="coracle", version=release.version, type=ComponentType.APPLICATION)
    bom = Bom(
        serial_number=uuid.uuid5(uuid.NAMESPACE_OID, f"{stem} {release.epoch}"),
        metadata=BomMetaData(component=application, timestamp=release.date),
        components=[*components.values(), *bundled],
    )
    bom.register_dependency(application, [components[key] for key, crate in crates.items() if crate.is_root] + bundled)
    for key, crate in crates.items():
        bom.register_dependency(components[key], [components[name] for name in crate.dependencies])
    return JsonV1Dot5(bom).output_as_string(indent=1) + "\n"


def _licenses(crates: dict[str, Crate]) -> str:
    """Lists the crates, then each distinct license text with the crates that use it."""
    lines, users = [], defaultdict(list)
    for key, crate in crates.items():
        if not crate.package["source"]:
            continue
        texts = dict.fromkeys(file.read_text("utf-8", "replace").strip() for file in _license_files(crate.package))
        if not texts and not crate.license:
            raise ReleaseError(f"{key} has no license")
        authors = ", ".join(crate.package["authors"]) or "its authors"
        remark = "" if texts else f" (the crate has no license file; by {authors})"
        lines.append(f"{key}: {crate.license or 'see the license text'}{remark}\n")
        for text in texts:
            users[text].append(key)
    sections = [f"\n{'=' * 80}\n{', '.join(keys)}\n{'-' * 80}\n{text}\n" for text, keys in users.items()]
    return "".join([PREFACE, "\n", *lines, *sections])


def _license_files(package: dict) -> list[Path]:
    """Includes license files in subdirectories, where crates vendor C libraries."""
    directory = Path(package["manifest_path"]).parent
    files = {path for path in directory.rglob("*") if LICENSE_NAME.match(path.name) or path.parent.name == "LICENSES"}
    if package["license_file"]:
        files.add(directory / package["license_file"])
    return sorted(path for path in files if path.is_file() and path.suffix not in SOURCE_SUFFIXES)
