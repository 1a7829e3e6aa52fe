"""Tests the output of `package.py` and input validation in `package.py` and `install.sh`."""

import gzip
import json
import os
import shutil
import tarfile
from pathlib import Path

import pytest
from conftest import ARCH, REPOSITORY, SHELL, VERSION, write_checkout
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from project import DOCS_PATH, PLACEHOLDER
from support import require_tools, run, sh

GNU = f"{ARCH}-unknown-linux-gnu"
GO_ARCH = {"x86_64": "amd64", "aarch64": "arm64"}[ARCH]


@pytest.fixture(scope="module")
def flags():
    require_tools("dpkg-deb", "npm")
    return ["--binary", f"{GNU}={SHELL}"]


@pytest.fixture(scope="module")
def out(package, flags, tmp_path_factory):
    out = tmp_path_factory.mktemp("out")
    package(out, *flags)
    return out


def test_output_is_reproducible(package, flags, out):
    package("again", *flags, umask=0o077)
    for name in ("SHA256SUMS", "SHA256SUMS.sig"):
        assert Path("again", name).read_text() == (out / name).read_text()
    listed = {line.split(":")[0] for line in run("sha256sum", "--check", "SHA256SUMS", cwd=out).splitlines()}
    assert listed == {file.name for file in out.iterdir() if file.suffix != ".sig"} - {"SHA256SUMS"}


def test_metadata_matches_binary_requirements(out):
    glibc = run("dpkg-deb", "--field", out / f"coracle_{VERSION}_{GO_ARCH}.deb", "Depends").strip()
    minor = int(glibc.removeprefix("libc6 (>= 2.").removesuffix(")"))
    assert minor > 17 and f"GLIBC_2.{minor}\0".encode() in Path(SHELL).read_bytes()
    [wheel] = out.glob("*.whl")
    assert wheel.name == f"coracle_cluster-1.2.3rc1-py3-none-manylinux_2_{minor}_{ARCH}.whl"


def test_npm_package_fetches_nothing_from_the_registry(out):
    with tarfile.open(out / f"coracle-cluster-{VERSION}.tgz") as tar:
        manifest = json.load(tar.extractfile("package/package.json"))
    assert not manifest.keys() & {"dependencies", "optionalDependencies"}
    [(name, version)] = manifest["peerDependencies"].items()
    assert (out / f"{name}-{version}.tgz").exists() and manifest["peerDependenciesMeta"][name]["optional"]


def test_packages_have_no_placeholders_or_docs_paths(out, home):
    shutil.copy(out / "install.sh", home)
    for file in out.iterdir():
        if file.suffix == ".deb":
            run("dpkg-deb", "--raw-extract", file, file.name)
        elif file.suffix in (".gz", ".tgz", ".whl"):
            shutil.unpack_archive(file, file.name, "zip" if file.suffix == ".whl" else "gztar")
    for file in filter(Path.is_file, home.rglob("*")):
        text = (gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes()).decode("latin-1")
        assert DOCS_PATH.findall(text) + PLACEHOLDER.findall(text) == [], file
    [alerts] = home.rglob("alerts.yml")
    assert f"runbook_url: {REPOSITORY}/blob/v{VERSION}/docs/operations/alerts.md#" in alerts.read_text()
    assert f"release_url='{REPOSITORY}/releases/download/v{VERSION}'" in Path("install.sh").read_text()


def test_inventory_lists_runtime_dependencies(out):
    text = (out / f"coracle-{VERSION}-{GNU}.cdx.json").read_text()
    assert JsonStrictValidator(SchemaVersion.V1_5).validate_str(text) is None
    purls = {component["name"]: component.get("purl") for component in json.loads(text)["components"]}
    assert purls.pop("@ui/list") == "pkg:npm/%40ui/list@2.0.0"
    assert purls == {"coracle": None, "direct": "pkg:cargo/direct@1.0.0", "indirect": "pkg:cargo/indirect@1.0.0"}
    licenses = (out / f"coracle-{VERSION}-{GNU}.licenses.txt").read_text()
    assert "indirect@1.0.0: MIT OR Apache-2.0" in licenses and "Copyright indirect" in licenses
    assert "Copyright list" in licenses and "tester" not in licenses


def test_agent_binary_ships_only_as_tarball(package):
    package("out", f"--binary={GNU}-agent={SHELL}", signed=False)
    stem = f"coracle-{VERSION}-{GNU}-agent"
    assert {name.removeprefix(stem) for name in os.listdir("out")} == {
        *(".tar.gz", ".cdx.json", ".licenses.txt", "SHA256SUMS", "install.sh")
    }
    assert "does not run" not in sh("sh out/install.sh --prefix prefix", status=1)
    # The stub binary fails on `version`.
    assert f"{GNU}-agent does not run" in sh("sh out/install.sh --agent --prefix prefix", status=1)


def test_reports_omissions(package, home):
    root = write_checkout(home / "checkout", repository="")
    printed = package("out", f"--binary={GNU}={SHELL}", "--format=tarball", signed=False, root=root)
    assert "the project has no address" in printed
    assert "the release is unsigned" in printed


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ([f"--binary={ARCH}-unknown-linux-musl={SHELL}"], "invalid --binary"),
        ([f"--binary=aarch64-apple-darwin={SHELL}"], "invalid --binary"),
        (
            [f"--binary={'aarch64' if ARCH == 'x86_64' else 'x86_64'}-unknown-linux-gnu={SHELL}"],
            "unexpected architecture EM_",
        ),
    ],
)
def test_rejects_invalid_inputs(package, flags, message):
    assert message in package("out", *flags, status=1)
    assert not Path("out").exists()


def test_installer_rejects_tampered_files(out):
    require_tools("curl")
    copy = Path(shutil.copytree(out, "copy")).absolute()
    piped = f"sh -s -- --prefix prefix < {out}/install.sh"
    assert "failed to fetch file:///none/SHA256SUMS" in sh(
        f"sh {out}/install.sh --from file:///none --prefix prefix", status=1
    )
    served = {"CORACLE_DOWNLOAD_URL": copy.as_uri()}
    with (copy / f"coracle-{VERSION}-{GNU}.tar.gz").open("ab") as tarball:
        tarball.write(b"\0")
    assert "checksum mismatch" in sh(piped, status=1, env=served)
    sh("sha256sum *.tar.gz > SHA256SUMS", cwd=copy)
    assert "failed to verify the signature" in sh(piped, status=1, env=served)
    assert os.listdir("prefix/bin") == []


def test_installer_rejects_musl_systems(out, home, monkeypatch):
    (home / "ldd").write_text("#!/bin/sh\necho 'musl libc' >&2\nexit 1\n")
    (home / "ldd").chmod(0o755)
    monkeypatch.setenv("PATH", str(home), prepend=os.pathsep)
    assert "this system uses musl" in sh(f"sh {out}/install.sh --prefix prefix", status=1)
    assert not Path("prefix").exists()
