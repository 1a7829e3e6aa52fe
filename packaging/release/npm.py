"""Builds `sdk/npm` and one optional binary package per platform with `npm pack`."""

import json

import project
from toolenv import ROOT

from .inputs import Release
from .support import Files, run, stage

SDK = ROOT / "sdk/npm"


def build(release: Release) -> None:
    if not release.binaries:
        return
    main = json.loads((SDK / "package.json").read_text())
    # The package is publishable only once its version and binaries are set.
    del main["private"]
    main |= {"version": release.version, "peerDependencies": {}, "peerDependenciesMeta": {}}
    if project.REPOSITORY:
        main["homepage"] = project.REPOSITORY
    for binary in release.binaries:
        cpu = {"x86_64": "x64", "aarch64": "arm64"}[binary.arch]
        manifest = {
            "name": f"{main['name']}-linux-{cpu}",
            "version": release.version,
            "description": f"The {main['name']} binary for {binary.triple}.",
            "license": main["license"],
            "os": ["linux"],
            "cpu": [cpu],
            "libc": ["glibc"],
            # Yarn must extract the package, because binaries cannot run from its zip archives.
            "preferUnplugged": True,
        }
        _pack(release, manifest, {"bin/coracle": binary.path, **release.notices(binary)})
        # npm does not fetch an optional peer from the registry, where a third party could claim its name.
        main["peerDependencies"][manifest["name"]] = release.version
        main["peerDependenciesMeta"][manifest["name"]] = {"optional": True}
    files = {name: project.published(f"sdk/npm/{name}") for name in ("README.md", "cli.js", "index.js", "index.d.ts")}
    _pack(release, main, {**files, "LICENSE": ROOT / "LICENSE"})


def _pack(release: Release, manifest: dict, files: Files) -> None:
    files = {**files, "package.json": f"{json.dumps(manifest, indent=2)}\n".encode()}
    directory = stage(release.work / f"npm-{manifest['name']}", files)
    cache = f"--cache={release.work / 'npm-cache'}"
    run("npm", "pack", "--offline", "--no-update-notifier", cache, f"--pack-destination={release.out}", cwd=directory)
