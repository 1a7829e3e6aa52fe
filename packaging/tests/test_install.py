"""Installs each package as documented and runs the README example."""

import os
import re
import signal

import installers
import pytest
from support import FREE_PORTS, background, commands, read_until, require_tools, run, sh

pytestmark = pytest.mark.usefixtures("user")


def run_sample():
    require_tools("curl")
    up, export, deploy, curl = commands("README.md", "### Deploy an application")
    with background(f"exec {up} {FREE_PORTS}") as cluster:
        read_until(cluster, "kubeconfig: ")
        [port] = re.findall(r"https://demo.localhost:(\d+)/", sh(f"{export}\n{deploy}"))
        assert "Hello from demo-" in sh(curl.replace("8443", port))
        cluster.send_signal(signal.SIGTERM)
        assert cluster.wait() == 0
    assert sh("coracle cluster run -- printenv CORACLE_NODE_IP").startswith("127.")


def test_install_script(home):
    installers.script(home)
    assert sorted(os.listdir(home / ".local/bin")) == ["coracle"]
    for file in ("man/man1/coracle.1", "bash-completion/completions/coracle", "doc/coracle/THIRD-PARTY-LICENSES.txt"):
        assert (home / ".local/share" / file).is_file()
    run_sample()


def test_install_wheel(home, monkeypatch):
    directory = installers.wheel(home)
    # The environment is not activated, so the binary is not on PATH.
    script = "from coracle_cluster import Cluster\nwith Cluster(agents=0) as cluster: print(cluster.get('/readyz'))"
    assert run("venv/bin/python", "-c", script) == "ok\n"
    [entry_points] = home.glob("venv/lib/python*/site-packages/coracle_cluster-*/entry_points.txt")
    assert "[pytest11]\ncoracle_cluster.plugin = coracle_cluster.plugin" in entry_points.read_text()
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    run_sample()


def test_install_npm_package(home, monkeypatch):
    monkeypatch.setenv("PATH", str(installers.npm(home)), prepend=os.pathsep)
    run_sample()
    assert "--no-such-flag" in sh("CORACLE_BIN=$(command -v coracle) coracle up --no-such-flag", status=2)
    sh("rm -r node_modules/coracle-cluster-*")
    assert "is not installed" in sh("coracle version", status=1)


def test_install_deb(home, monkeypatch):
    directory = installers.deb(home)
    assert (home / "root/usr/share/man/man1/coracle.1.gz").is_file()
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    run_sample()
