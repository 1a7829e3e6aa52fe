"""Runs the examples in the guides for the proxy, custom DNS names, cert-manager and kind's objects."""

import os
import re
import textwrap
from pathlib import Path

import pytest
from conftest import CORACLE
from support import ROOT, require_tools, run, sh


@pytest.fixture(autouse=True)
def installed(home, monkeypatch):
    require_tools("kubectl", "curl")
    (home / "bin").mkdir()
    (home / "bin/coracle").symlink_to(CORACLE)
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=os.pathsep)


def examples(page):
    """Returns the code blocks of a guide, including those in list items."""
    blocks = re.findall(r"```\w+\n(.*?) *```", (ROOT / "docs/guides" / page).read_text(), re.DOTALL)
    return [textwrap.dedent(block) for block in blocks]


def in_cluster(script, *options):
    return run("coracle", "cluster", "run", *options, "--", "sh", "-ec", script)


def test_proxy_guide():
    script, command, _, explicit = examples("ci/proxy.md")
    Path("test.sh").write_text(script + explicit.replace("curl", "curl --silent"))
    assert "okok" in sh(command)


def test_dns_guide():
    manifest, lookup, events = examples("applications/dns.md")
    Path("dns.yaml").write_text(manifest)
    output = in_cluster(lookup + events)
    assert re.search(r"10\.47\.0\.1\b", output)
    assert "UnsupportedDNSConfig" not in output


def test_cert_manager_guide():
    _, manifest, commands, rules = examples("ci/cert-manager.md")
    Path("certificate.yaml").write_text(manifest)
    Path("rules.yaml").write_text(rules)
    output = in_cluster(commands + "kubectl get cert-manager -o wide", "--cert-manager", "--image-rules=rules.yaml")
    assert "tls.key" in output
    assert "up to date" in output


def test_kind_compatibility_guide():
    [command] = [block for block in examples("ci/migrate-from-kind.md") if "--kind-compat" in block]
    output = sh(command)
    assert "standard (default)" in output
    assert re.search(r"kube-apiserver-node-1 +1/1 +Running", output)
