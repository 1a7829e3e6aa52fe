"""Tests the checks that precede publishing, and that users see no placeholders or documentation paths."""

import re
import sys
from pathlib import Path

import pytest
import yaml
from conftest import ARCH, CONSOLE, CORACLE, REPOSITORY, SHELL, VERSION, write_checkout
from project import DOCS_PATH, PLACEHOLDER
from release.publishing import docs_paths
from support import ROOT, run

GNU = f"{ARCH}-unknown-linux-gnu"


@pytest.fixture
def key(inputs):
    return (inputs / "key.pub").read_text().split()[-1]


@pytest.fixture
def preflight(inputs, home):
    def preflight(*flags, env=None, status=1, **settings):
        script = write_checkout(home / "checkout", **settings) / "packaging/preflight.py"
        env = {"CORACLE_SIGNING_KEY": (inputs / "key").read_text(), **(env or {})}
        return run(sys.executable, script, *flags, env=env, status=status)

    return preflight


def test_preflight_prints_the_key_and_writes_the_notes(preflight, key):
    assert preflight(f"--tag=v{VERSION}", f"--repository={REPOSITORY}", "--notes=notes", status=0) == f"{key}\n"
    notes = Path("notes").read_text()
    assert f"{REPOSITORY}/releases/download/v{VERSION}/install.sh" in notes and key in notes
    assert f"uses: acme/boat/sdk/ci/start@v{VERSION}\n" in notes
    assert notes.endswith(f"## Changes\n\n### Added\n\n- A [guide]({REPOSITORY}/blob/v{VERSION}/docs/README.md#top).\n")


@pytest.mark.parametrize(
    ("flags", "settings", "messages"),
    [
        ([], {"repository": "", "env": {"CORACLE_SIGNING_KEY": ""}}, ["has no address", "is unsigned"]),
        ([], {"repository": f"{REPOSITORY}.git", "version": "1.2"}, ["invalid repo", "invalid version", "no entries"]),
        (["--tag=v1.2.3", "--repository=https://localhost/a/fork"], {}, ["v1.2.3 does not match", "published at"]),
        ([], {"env": {"CORACLE_RELEASE_KEY": "RWother"}}, ["does not match CORACLE_SIGNING_KEY"]),
    ],
)
def test_preflight_reports_every_problem(preflight, flags, settings, messages):
    printed = preflight(*flags, **settings)
    assert all(message in printed for message in messages), printed


def test_strict_packaging_checks_every_binary(package, key):
    def strict(full, agent, status):
        for name, text in {"full": full, "agent": agent}.items():
            Path(name).write_bytes(Path(SHELL).read_bytes() + text.encode())
        binaries = [f"{GNU}=full", f"{GNU}-agent=agent"]
        return package("out", "--strict", "--format=tarball", "--binary", *binaries, status=status)

    assert set(re.findall(r"- the (.*?):", strict(f"{key} docs/README.md", REPOSITORY, 1))) == {
        f"{GNU} binary does not embed the project's address",
        f"{GNU} binary does not embed this checkout's console",
        f"{GNU} binary refers to docs/README.md",
        f"{GNU}-agent binary does not embed the release key",
    }
    assert not Path("out").exists()
    assert "note:" not in strict(key + REPOSITORY + CONSOLE, key + REPOSITORY, 0)


def test_prerelease_does_not_publish_the_site():
    job = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]["publish-site"]
    assert (job["needs"], job["if"]) == ("publish", "${{ !contains(github.ref_name, '-') }}")


def test_binary_has_no_docs_paths():
    assert docs_paths(CORACLE) == [], "use coracle_hint::DocPage"


def test_messages_link_to_existing_pages():
    texts = sources("crates/*/*/src/**/*.rs").values()
    pages = [page for text in texts for page in re.findall(r'DocPage\(\s*"(.*?)"', text)]
    assert pages and [page for page in pages if not (ROOT / f"docs/{page}.md").exists()] == []


def test_console_has_no_docs_paths():
    # The binary embeds the console compressed, and without its comments.
    for path, text in sources("ui/src/**/*.ts*").items():
        assert DOCS_PATH.findall(re.sub(r"(?s:/\*.*?\*/)|(?<!:)//.*", "", text)) == [], path


def test_sources_have_no_placeholders():
    patterns = ("*.md", "docs/**/*.md", "crates/*/*/src/**/*.rs", "languages/**/*", "ui/src/**/*", "sdk/**/*")
    found = {(path, word) for path, text in sources(*patterns).items() for word in PLACEHOLDER.findall(text)}
    assert found <= {
        # Matched against the proxy settings, and never printed.
        ("crates/cli/coracle/src/commands/doctor/findings.rs", "://registry.invalid"),
    }


def sources(*patterns):
    """The text of the matching files, without tests and installed packages."""
    files = {str(file.relative_to(ROOT)): file for pattern in patterns for file in ROOT.glob(pattern) if file.is_file()}
    return {
        path: file.read_text("latin-1").partition("#[cfg(test)]\nmod tests {")[0]
        for path, file in files.items()
        if not re.search(r"\btests?[./]|/node_modules/", path)
    }
