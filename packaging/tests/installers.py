"""Installs the packages in `$RELEASE` as documented. Each function returns the directory that contains `coracle`."""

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
