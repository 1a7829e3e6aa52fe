"""Builds a scratch image per static binary with `umoci`, as an archive for Docker and Podman."""

import json
from importlib import metadata
from pathlib import Path

import certifi
import project

from .binaries import Binary
from .inputs import SUMMARY, Release
from .support import note, prefixed, run, stage, write_tar

#: World-writable volumes. `coracle up` writes nowhere else, so the root filesystem can be read-only.
VOLUMES = ("/tmp", "/var/lib/coracle")
#: Directories used by the Testcontainers k3s modules.
K3S_DIRS = ("/etc/rancher/k3s", "/var/lib/rancher/k3s", "/var/lib/rancher/k3s/server/manifests")
#: Commands that the binary emulates when invoked through a symlink.
ALIASES = ("k3s", "ctr", "cat")

# The image defaults to root because Testcontainers for Go copies manifests in with mode 0. Other users also work.
CONFIG = {
    "entrypoint": ["/bin/coracle"],
    "cmd": ["up", "--bind-address=0.0.0.0", "--gateway-bind-address=0.0.0.0"],
    # Use a subdirectory, because the user does not own the volume itself.
    "env": ["PATH=/bin", "CORACLE_DATA_DIR=/var/lib/coracle/data"],
    "exposedports": ["6443/tcp"],
    "volume": VOLUMES,
}


def build(release: Release) -> None:
    for binary in release.one_per_platform(prefer_static=True):
        if binary.static:
            _build_one(release, binary)
        else:
            note(f"skipping the {binary.go_arch} image: requires a static binary for {binary.arch}-unknown-linux-musl")


def _build_one(release: Release, binary: Binary) -> None:
    layer, layout = release.work / f"layer-{binary.triple}.tar", release.work / f"image-{binary.triple}"
    write_tar(layer, _root(release, binary), release.epoch)
    image, date = f"--image={layout}:{release.version}", release.date.strftime("%Y-%m-%dT%H:%M:%SZ")
    labels = {"title": "Coracle", "description": SUMMARY, "version": release.version, "licenses": "Apache-2.0"}
    if project.REPOSITORY:
        labels["source"] = project.REPOSITORY
    config = {**CONFIG, "label": [f"org.opencontainers.image.{name}={value}" for name, value in labels.items()]}
    flags = [f"--config.{name}={value}" for name, values in config.items() for value in values]
    run("umoci", "init", f"--layout={layout}")
    run("umoci", "new", image)
    run("umoci", "raw", "add-layer", image, f"--history.created={date}", layer)
    platform = ["--os=linux", f"--architecture={binary.go_arch}"]
    run("umoci", "config", image, "--no-history", f"--created={date}", "--author=", *platform, *flags)
    run("umoci", "gc", f"--layout={layout}")
    _tag(layout, release.version)
    write_tar(release.out / f"coracle-{release.version}-{binary.go_arch}.oci.tar", layout, release.epoch)


def _root(release: Release, binary: Binary) -> Path:
    [certifi_license] = [file for file in metadata.files("certifi") if file.name == "LICENSE"]
    documents = {**release.notices(binary), "LICENSE.ca-certificates": Path(certifi_license.locate())}
    files = {
        "bin/coracle": binary.path,
        # For registries and ACME.
        "etc/ssl/certs/ca-certificates.crt": Path(certifi.where()),
        **prefixed("usr/share/doc/coracle", documents),
    }
    root = stage(release.work / f"root-{binary.triple}", files)
    for alias in ALIASES:
        (root / "bin" / alias).symlink_to("coracle")
    for name in (*VOLUMES, *K3S_DIRS):
        (root / name[1:]).mkdir(parents=True, exist_ok=True)
        (root / name[1:]).chmod(0o1777)
    return root


def _tag(layout: Path, tag: str) -> None:
    """Names the image `coracle:TAG` for containerd, and for Docker, whose classic store reads `manifest.json` only."""

    def blob(descriptor: dict) -> str:
        return f"blobs/{descriptor['digest'].replace(':', '/')}"

    index = json.loads((layout / "index.json").read_text())
    [entry] = index["manifests"]
    entry["annotations"]["io.containerd.image.name"] = f"docker.io/library/coracle:{tag}"
    manifest = json.loads((layout / blob(entry)).read_text())
    layers = [blob(layer) for layer in manifest["layers"]]
    docker = [{"Config": blob(manifest["config"]), "RepoTags": [f"coracle:{tag}"], "Layers": layers}]
    stage(layout, {"index.json": json.dumps(index).encode(), "manifest.json": json.dumps(docker).encode()})
