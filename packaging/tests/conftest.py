"""Builds a release and gives each test an empty home directory. `CORACLE_BIN` selects the binary.

Compressing the real binary takes minutes, so by default the packages contain small system binaries as stubs.
`CORACLE_RELEASE=DIR` tests an existing release instead, and adds the tests in `test_release.py`.
"""

import json
import os
import platform
import shutil
import sys
import tempfile
from pathlib import Path

import pytest
from support import ROOT, require_tools, run

ARCH = platform.machine()
#: A stub binary that is available on every glibc system.
SHELL = "/bin/sh"
CORACLE = Path(os.environ.get("CORACLE_BIN") or ROOT / "target/debug/coracle").absolute()
IS_REAL = bool(os.environ.get("CORACLE_RELEASE"))
VERSION, REPOSITORY = "1.2.3-rc.1", "https://localhost/acme/boat"
CONSOLE = "<title>Console</title>"
#: The Rust tests set these. Without the shared code cache, each cluster would compile the samples again.
INHERITED_VARIABLES = ("CORACLE_CODE_CACHE_DIR", "CORACLE_SKIP_LOG")

collect_ignore = [] if IS_REAL else ["test_release.py"]


@pytest.fixture(autouse=True)
def home(monkeypatch):
    """An empty home and working directory, with a path short enough for Unix sockets."""
    with tempfile.TemporaryDirectory() as directory:
        for name in [name for name in os.environ if name.startswith(("CORACLE_", "XDG_")) or name == "KUBECONFIG"]:
            if name not in INHERITED_VARIABLES:
                monkeypatch.delenv(name)
        monkeypatch.setenv("HOME", directory)
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.chdir(directory)
        yield Path(directory)


@pytest.fixture(scope="session")
def inputs(tmp_path_factory):
    """A directory with `share`, a key pair and the metadata of a small workspace."""
    require_tools("minisign")
    directory = tmp_path_factory.mktemp("inputs")
    (directory / "share/completions").mkdir(parents=True)
    for shell in ("bash", "zsh", "fish"):
        (directory / f"share/completions/coracle.{shell}").write_text(run(CORACLE, "admin", "completion", shell))
    (directory / "share/console-licenses.txt").write_text("## @ui/list - 2.0.0 (MIT)\n\nCopyright list\n")
    (directory / "share/console.html").write_text(CONSOLE)
    (directory / "share/man").mkdir()
    run(CORACLE, "admin", "man", directory / "share/man")
    run("minisign", "-G", "-W", "-p", "key.pub", "-s", "key", cwd=directory)
    write_metadata(directory)
    return directory


def write_metadata(directory):
    """Cargo metadata for `coracle` -> `direct` -> `indirect`, with the dev-dependency `tester`."""
    edges = {"coracle": {"direct": None, "tester": "dev"}, "direct": {"indirect": None}, "indirect": {}, "tester": {}}
    packages, nodes, lock = [], [], ""
    for name, dependencies in edges.items():
        (directory / name / "vendored").mkdir(parents=True)
        (directory / name / "vendored/LICENSE-MIT").write_text(f"Copyright {name}")
        source = None if name == "coracle" else "registry+https://example.com"
        packages.append(
            {"id": name, "name": name, "version": "1.0.0", "license": "MIT/Apache-2.0", "license_file": None}
            | {"authors": [], "source": source, "manifest_path": str(directory / name / "Cargo.toml")}
        )
        nodes.append({"id": name, "deps": [{"pkg": d, "dep_kinds": [{"kind": k}]} for d, k in dependencies.items()]})
        lock += f'[[package]]\nname = "{name}"\nversion = "1.0.0"\n' + (f'checksum = "{"ab" * 32}"\n' * bool(source))
    (directory / "Cargo.lock").write_text(lock)
    workspace = {"workspace_root": str(directory), "workspace_default_members": ["coracle"]}
    (directory / "metadata.json").write_text(
        json.dumps({"packages": packages, "resolve": {"nodes": nodes}, **workspace})
    )


def write_checkout(directory, repository=REPOSITORY, version=VERSION):
    """Copies the files that packaging reads, with another address and version."""
    for name in ("packaging", "sdk/npm", "sdk/python", "docs"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__", "*.png"))
    for name in ("README.md", "LICENSE"):
        shutil.copy(ROOT / name, directory)
    (directory / "Cargo.toml").write_text(f'[workspace.package]\nversion = "{version}"\nrepository = "{repository}"\n')
    entry = f"## [{VERSION}] - 2027-01-15\n\n### Added\n\n- A [guide](docs/README.md#top).\n\n"
    (directory / "CHANGELOG.md").write_text(f"## [Unreleased]\n\n- Later.\n\n{entry}## [1.0.0]\n\n- Earlier.\n")
    return directory


@pytest.fixture(scope="session")
def package(inputs):
    """Runs `package.py` and returns its output."""
    checkout = write_checkout(inputs / "checkout")

    def package(out, *flags, signed=True, root=checkout, **options):
        common = ["--share", inputs / "share", "--cargo-metadata", inputs / "metadata.json"]
        env = {"SOURCE_DATE_EPOCH": 1_800_000_000, "CORACLE_SIGNING_KEY": (inputs / "key").read_text() * signed}
        return run(sys.executable, root / "packaging/package.py", *common, "--out", out, *flags, env=env, **options)

    return package


@pytest.fixture(scope="session")
def release(request, tmp_path_factory):
    """The directory of a release built for this machine."""
    if existing := os.environ.get("CORACLE_RELEASE"):
        return request.config.invocation_params.dir / existing
    require_tools("dpkg-deb", "npm")
    out = tmp_path_factory.mktemp("release")
    request.getfixturevalue("package")(out, f"--binary={ARCH}-unknown-linux-gnu={SHELL}")
    return out


@pytest.fixture
def user(home, release, monkeypatch):
    """Sets `$RELEASE`, adds `~/.local/bin` to `PATH` and removes any other `coracle` from it."""
    if not IS_REAL:
        # The stub binary is a shell, so `coracle up` runs a script named `up` in the working directory.
        for command in ("up", "cluster", "deploy", "image", "debug", "version"):
            (home / command).write_text(f'exec "{CORACLE}" {command} "$@"\n')
    path = [directory for directory in os.get_exec_path() if not shutil.which("coracle", path=directory)]
    monkeypatch.setenv("PATH", os.pathsep.join([str(home / ".local/bin"), *path]))
    monkeypatch.setenv("RELEASE", str(release))
    # The default prefix for root is outside the home directory.
    monkeypatch.setenv("CORACLE_PREFIX", str(home / ".local"))
