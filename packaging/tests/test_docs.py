"""Tests the site build and documented commands."""

import functools
import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest
from conftest import CORACLE, REPOSITORY
from support import ROOT, background, commands, example, read_until, require_tools, run, sh


@pytest.fixture
def installed(home, monkeypatch):
    (home / "bin").mkdir()
    (home / "bin/coracle").symlink_to(CORACLE)
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=os.pathsep)


def test_search_index_includes_every_page():
    run(sys.executable, ROOT / "packaging/build_site.py", "--out", "site")
    index = Path("site/search.json").read_text()
    pages = [page.relative_to(ROOT / "docs") for page in ROOT.glob("docs/**/*.md") if page.name != "README.md"]
    assert [page for page in pages if f'"{page.with_suffix(".html")}' not in index] == []


def build_small_site(page, **options):
    sh("mkdir -p packaging docs sdk/python")
    sh("touch README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md sdk/python/README.md")
    for name in ("build_site.py", "project.py", "toolenv.py", "requirements.txt"):
        shutil.copy(ROOT / "packaging" / name, "packaging")
    Path("Cargo.toml").write_text(f'[workspace.package]\nversion = "1.0.0"\nrepository = "{REPOSITORY}"\n')
    Path("packaging/site.yml").write_text("site_name: Test\nnav:\n  - index.md\n")
    Path("docs/install.md").write_text("# Install\n")
    Path("docs/page.md").write_text(page)
    return run(sys.executable, "packaging/build_site.py", "--out", "site", **options)


@pytest.mark.parametrize(("target", "message"), [("no.rs", "no.rs, which"), ("install.md#no", "anchor does not")])
def test_broken_link_fails_site_build(target, message):
    assert message in build_small_site(f"[a link]({target})\n", status=1)


def test_site_uses_the_address():
    build_small_site("[a link](../Cargo.toml)\n")
    page = Path("site/page/index.html").read_text()
    assert f"{REPOSITORY}/blob/v1.0.0/Cargo.toml" in page


@functools.cache
def help_of(*words: str) -> str:
    return run(CORACLE, *words, "--help")


def test_documented_commands_and_flags_exist():
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/**/*.md")]
    pages.remove(ROOT / "docs/reference/cli.md")  # Generated from the parser.
    blocks = [block for page in pages for block in page.read_text().split("```")[1::2]]
    lines = {
        line for block in blocks for line in re.findall(r"^ *coracle (.*)", block.replace("\\\n", ""), re.MULTILINE)
    }
    assert len(lines) > 20
    for line in sorted(lines):
        words = shlex.split(re.split(r" (?:[|>&#]|-- )", line)[0])
        # Flag values may be invalid placeholders, so request help using only the words before the first flag.
        first_flag = next((at for at, word in enumerate(words) if word.startswith("-")), len(words))
        help_text = help_of(*words[:first_flag])
        for flag in (word.partition("=")[0] for word in words if re.match(r"--\w", word)):
            assert re.search(rf"{flag}(?![\w-])", help_text), f"coracle {line}"


def test_readme_edge_example(installed):
    server, token, agent = (
        line.replace("SERVER_IP", "127.0.0.1") for line in commands("README.md", "### Join an edge device")
    )
    [deploy] = re.findall(r"`(coracle deploy --each-node .*?)`", (ROOT / "README.md").read_text())
    with background(f"exec {server} --port 0 --peer-port 0") as process:
        kubeconfig = Path(read_until(process, "kubeconfig: "))
        [port] = re.findall(r"server: https://127.0.0.1:(\d+)", kubeconfig.read_text())
        agent = agent.replace("6443", port)
        agent = agent.replace("TOKEN", sh(token, stderr=None).strip())
        with background(f"exec {agent} --data-dir device --gateway-http-port 0 --gateway-https-port 0"):
            assert "up to date on 1 node" in sh(f"{deploy} coracle.local/samples/hello")


def test_readme_ci_example(installed):
    require_tools("kubectl")
    [command] = commands("README.md", "### Test in CI")
    assert re.search(r"node-1 +Ready", sh(command))


def test_named_cluster_example(installed):
    require_tools("kubectl")
    try:
        assert re.search(r"node-2 +Ready", sh(example("docs/guides/ci/pipelines.md", "## Share a cluster")))
    finally:
        sh("coracle cluster delete dev")


def test_kind_migration_guide(installed, home, monkeypatch):
    require_tools("kubectl")
    guide = "docs/guides/ci/migrate-from-kind.md"
    monkeypatch.setenv("PATH", str(home / ".local/bin"), prepend=os.pathsep)
    sh(example(guide, "## Install"))
    Path("rules.yaml").write_text(example(guide, "## Add image rules"))
    try:
        assert re.search(r"kind-control-plane +Ready", sh(example(guide, "## Create a cluster")))
    finally:
        sh("kind delete clusters --all")
