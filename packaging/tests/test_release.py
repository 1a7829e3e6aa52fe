"""Runs the quick start, a device join and a signed upgrade from each package of the release in `CORACLE_RELEASE`.

The machines upgrade to the release under test. Its version is the same, but they still verify, download and start it.
"""

import contextlib
import os
import re
import shutil
import socket
import tarfile
from pathlib import Path

import installers
import psutil
import pytest
from conftest import ARCH
from support import FREE_PORTS, ROOT, background, commands, read_until, run, sh

pytestmark = pytest.mark.usefixtures("user")

CURL = "curl -fsS --compressed --retry 30 --retry-delay 1 --retry-all-errors"


@pytest.fixture(scope="module")
def embeds_key(release):
    """Always true for a release that was packaged with `--strict`."""
    key = (release / "minisign.pub").read_bytes().split()[-1]
    with tarfile.open(max(release.glob(f"coracle-*-{ARCH}-*.tar.gz"))) as tar:
        return key in tar.extractfile(next(file for file in tar if file.name.endswith("/coracle"))).read()


@pytest.fixture(autouse=True)
def trusted_key(home, release, embeds_key):
    """Installs `release.pub` only if it is needed, so that the upgrade tests the embedded key."""
    for name in () if embeds_key else ("server", "device"):
        (home / name).mkdir(0o700)
        shutil.copy(release / "minisign.pub", home / name / "release.pub")


@pytest.mark.parametrize("method", ["script", "wheel", "npm", "deb"])
def test_package(method, home, monkeypatch):
    monkeypatch.setenv("PATH", str(getattr(installers, method)(home)), prepend=os.pathsep)
    quick_start()
    join_and_upgrade("coracle")


def test_agent_only_binary(home):
    installers.script(home)
    sh('sh "$RELEASE/install.sh" --agent --prefix agent')
    join_and_upgrade("agent/bin/coracle")


def quick_start():
    shutil.copy(ROOT / "wasm-samples/prebuilt/hello.wasm", ".")
    # Let the cluster choose the node port.
    Path("hello.yaml").write_text((ROOT / "wasm-samples/hello.yaml").read_text().replace("30080", "0"))
    with background(f"exec coracle up -f hello.yaml {FREE_PORTS}") as cluster:
        env = {"KUBECONFIG": read_until(cluster, "kubeconfig: ")}
        assert 'type="module"' in sh(f"{CURL} {read_until(cluster, 'console: ').split()[0]}")
        assert "Hello from hello-" in sh(f"{CURL} {read_until(cluster, 'service default/hello: ')}")
        [url] = re.findall(r"http://demo.localhost\S+", sh("coracle deploy hello.wasm --name demo", env=env))
        assert "Hello from demo-" in sh(f"{CURL} {url}")


def join_and_upgrade(device_binary):
    lines = commands("README.md", "### Join an edge device")
    server, token, agent = (line.replace("SERVER_IP", "127.0.0.1") for line in lines)
    # The upgrade restarts both machines with the same flags, so port 0 would change their addresses.
    port, peer, http, https = free_ports(4)
    gateway = f"--gateway-http-port {http} --gateway-https-port {https}"
    with background(f"exec {server} --data-dir server --port {port} --peer-port {peer}") as server_process:
        read_until(server_process, "kubeconfig: ")
        agent = agent.replace("coracle", device_binary, 1).replace("6443", port)
        agent = agent.replace("TOKEN", sh(f"{token} --data-dir server", stderr=None).strip())
        with background(f"exec {agent} --data-dir device {gateway}") as device:
            deploy_and_request("before")
            write_forged_release()
            assert "is not signed by a key" in sh("coracle upgrade --from forged --data-dir server", status=1)
            print(sh('coracle upgrade --from "$RELEASE" --min-ready 1s --data-dir server'))
            for name, process in {"server": server_process, "device": device}.items():
                children = psutil.Process(process.pid).children(recursive=True)
                assert any(f"/{name}/releases/" in (child.as_dict(["exe"])["exe"] or "") for child in children)
            deploy_and_request("after")


def free_ports(count):
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [str(listener.getsockname()[1]) for listener in listeners]


def deploy_and_request(name):
    printed = sh(f"coracle deploy coracle.local/samples/hello --name {name} --data-dir server")
    [url] = re.findall(rf"http://{name}\.\S+", printed)
    assert f"Hello from {name}-" in sh(f"{CURL} {url}")


def write_forged_release():
    """The same files, signed with another key."""
    sh('mkdir forged; ln -s "$RELEASE"/*.tar.gz "$RELEASE/SHA256SUMS" forged')
    run("minisign", "-G", "-W", "-p", "minisign.pub", "-s", "key", cwd="forged")
    run("minisign", "-S", "-s", "key", "-m", "SHA256SUMS", "-x", "SHA256SUMS.sig", cwd="forged")
