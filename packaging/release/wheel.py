"""Builds a wheel of `sdk/python` per target with hatchling, including the binaries as scripts."""

import sys
import tomllib

import tomli_w
from project import REPOSITORY, published
from toolenv import ROOT

from .inputs import Release
from .support import files_of, prefixed, run, stage

SDK = ROOT / "sdk/python"

# hatchling requires a build hook to set the wheel tag.
HOOK = """
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

class Platform(BuildHookInterface):
    def initialize(self, version, build_data):
        build_data.update(tag="py3-none-" + self.config["platform"], pure_python=False)
"""


def build(release: Release) -> None:
    for binary in release.binaries:
        project = tomllib.loads((SDK / "pyproject.toml").read_text())
        del project["project"]["dynamic"]
        project["project"] |= {"version": release.version, "license-files": ["LICENSE", "THIRD-PARTY-LICENSES.txt"]}
        if REPOSITORY:
            project["project"]["urls"] = {"Homepage": REPOSITORY}
        target = {
            "shared-scripts": {f"scripts/{name}": name for name in release.executables(binary)},
            "shared-data": {"share": "share"},
            "sbom-files": ["sbom.cdx.json"],
            "hooks": {"custom": {"platform": "manylinux_{}_{}_{}".format(*binary.min_version, binary.arch)}},
        }
        project["tool"]["hatch"] = {"build": {"targets": {"wheel": target}}}
        files = {
            "pyproject.toml": tomli_w.dumps(project).encode(),
            "hatch_build.py": HOOK.encode(),
            "README.md": published("sdk/python/README.md"),
            **release.notices(binary),
            **prefixed("src", files_of(SDK / "src")),
            **prefixed("scripts", release.executables(binary)),
            **prefixed("share", release.share()),
        }
        directory = stage(release.work / f"wheel-{binary.triple}", files)
        env = {"SOURCE_DATE_EPOCH": str(release.epoch)}
        run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", release.out, cwd=directory, env=env)
