"""Installs the packages in `$RELEASE` as documented. Each function returns the directory that contains `coracle`."""

import json
import os
import shlex
import shutil
import sys
from pathlib import Path

import yaml
from conftest import ARCH
from support import example, require_tools, run, sh

GUIDE = "docs/getting-started/installation.md"
GO_ARCH = {"x86_64": "amd64", "aarch64": "arm64"}[ARCH]


def script(home):
    sh(example(GUIDE, "### Install script"))
    return home / ".local/bin"


def wheel(home):
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    # Copy PyYAML into the environment to avoid network access.
    [site_packages] = home.glob("venv/lib/python*/site-packages")
    installed = Path(yaml.__file__).parent
    for directory in [installed, *installed.parent.glob("[pP]y[yY][aA][mM][lL]-*.dist-info")]:
        shutil.copytree(directory, site_packages / directory.name)
    pip = f"{sys.executable} -m pip --python venv install"
    sh(example(GUIDE, "### Python").replace("pip install", pip), env={"PIP_NO_INDEX": 1})
    return home / "venv/bin"


def npm(home):
    require_tools("npm")
    (home / "package.json").write_text("{}")
    sh(example(GUIDE, "### npm"), env={"npm_config_offline": "true"})
    return home / "node_modules/.bin"


def deb(home):
    """Extracts the package, because installing it requires root. It has no maintainer scripts."""
    require_tools("dpkg-deb")
    sh(f'dpkg-deb --extract "$RELEASE"/coracle_*_{GO_ARCH}.deb root')
    return home / "root/usr/bin"


def image(home):
    """Writes a script that runs the image as a non-root user with a read-only root file system."""
    release, root = Path(os.environ["RELEASE"]), home / "root"
    [archive] = release.glob(f"coracle-*-{GO_ARCH}.oci.tar")
    run("skopeo", "copy", f"oci-archive:{archive}", "oci:layout:image")
    run("umoci", "raw", "unpack", "--rootless", "--image=layout:image", root)
    config = json.loads(run("skopeo", "inspect", "--config", "oci:layout:image"))["config"]
    sandbox = shlex.split(f"bwrap --unshare-user --uid 4711 --gid 4711 --ro-bind {root} / --unsetenv TMPDIR")
    # Add the mounts that a container engine would provide, and the test's files.
    for name in ("proc", "dev"):
        (root / name).mkdir()
        sandbox += [f"--{name}", f"/{name}"]
    mounts = {volume: home / f"volumes{volume}" for volume in config["Volumes"]} | {home: home, release: release}
    for target, source in mounts.items():
        run("mkdir", "-p", source, f"{root}{target}")
        sandbox += ["--bind", str(source), str(target)]
    for variable in config["Env"]:
        sandbox += ["--setenv", *variable.split("=", 1)]
    (home / "bin").mkdir()
    (home / "bin/coracle").write_text(f'#!/bin/sh\nexec {shlex.join(sandbox + config["Entrypoint"])} "$@"\n')
    (home / "bin/coracle").chmod(0o755)
    return home / "bin"
