"""Checks that clusters leak no processes, ports or files, however the tests exit.

`CORACLE_PARALLEL` sets the number of concurrent clusters. Running 50 requires several gigabytes of memory.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
import pytest
from coracle_cluster import Cluster

PARALLEL = int(os.environ.get("CORACLE_PARALLEL", "3"))
TIMEOUT_SECONDS = 120 + 10 * PARALLEL

# Each test uses the same node port, writes a report and blocks until released, so all clusters run concurrently.
TESTS = """
import json, os, pathlib, time, pytest

@pytest.mark.parametrize("number", range({count}))
def test_it(cluster, kubeconfig, namespace, number):
    spec = dict(type="NodePort", ports=[dict(port=80, nodePort=30080)])
    cluster.apply(dict(apiVersion="v1", kind="Service", metadata=dict(name="a"), spec=spec), namespace=namespace)
    report = pathlib.Path(f"{{number}}.partial")
    report.write_text(json.dumps(dict(pid=cluster.pid, node=cluster.node_ip)))
    report.rename(f"{{number}}.json")
    while not os.path.exists("release"):
        time.sleep(0.1)
"""

FORKS = """
import os, sys
from coracle_cluster import Cluster

with Cluster(agents=0) as cluster:
    if os.fork() == 0:
        sys.exit()  # calls `__exit__`, which must not stop the parent's cluster
    os.wait()
    assert cluster.get("/readyz") == "ok"
    pid = cluster.pid
    if os.fork() == 0:
        print(pid, flush=True)
    sys.stdin.read()
"""


def until(what, check):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not check():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def has_exited(process):
    """An orphan remains a zombie if the container's init process does not reap it."""
    try:
        return not process.is_running() or (process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1)
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def scratch(monkeypatch):
    """A temporary directory for child processes, with a path short enough for Unix sockets."""
    with tempfile.TemporaryDirectory() as directory:
        monkeypatch.setenv("TMPDIR", directory)
        yield Path(directory)


@contextlib.contextmanager
def process_group(command, **options):
    with subprocess.Popen(command, start_new_session=True, **options) as leader:
        try:
            yield leader
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(leader.pid, signal.SIGKILL)


@pytest.mark.parametrize("termination", ["pass", "kill the runner", "kill its process group"])
def test_parallel_tests_clean_up(project, scratch, termination):
    command = project(TESTS.format(count=PARALLEL), "coracle_scope = function")
    with process_group([*command, "-q", "-n", str(PARALLEL)]) as runner:
        until("all tests run", lambda: runner.poll() is not None or len(list(Path().glob("*.json"))) == PARALLEL)
        reports = [json.loads(file.read_text()) for file in Path().glob("*.json")]
        assert len({report["node"] for report in reports}) == len(list(scratch.iterdir())) == PARALLEL
        clusters = [psutil.Process(report["pid"]) for report in reports]
        # Compare inodes: another test may get the same port number as soon as it is free.
        sockets = {inode for cluster in clusters for inode in socket_inodes(cluster.pid)} & listening_inodes()
        assert len(sockets) >= PARALLEL
        processes = psutil.Process(runner.pid).children(recursive=True)

        if termination == "pass":
            Path("release").touch()
            assert runner.wait(TIMEOUT_SECONDS) == 0
            assert all(map(has_exited, clusters))
        elif termination == "kill the runner":
            runner.kill()
        else:
            os.killpg(runner.pid, signal.SIGKILL)
        until("all processes have exited", lambda: all(map(has_exited, processes)))
    assert list(scratch.iterdir()) == []
    until("all ports are closed", lambda: not sockets & listening_inodes())


def socket_inodes(pid):
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            yield os.readlink(descriptor).removeprefix("socket:[").removesuffix("]")


def listening_inodes():
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return {row[9] for row in rows if row[3] == "0A"}


@pytest.mark.usefixtures("project")
def test_forked_child_neither_stops_the_cluster_nor_keeps_it_alive(scratch):
    with process_group([sys.executable, "-c", FORKS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        cluster = psutil.Process(int(parent.stdout.readline()))
        [forked] = [child for child in psutil.Process(parent.pid).children() if child != cluster]
        parent.kill()
        until("the cluster has exited", lambda: has_exited(cluster))
        assert not has_exited(forked)
    assert list(scratch.iterdir()) == []


@pytest.mark.usefixtures("project")
def test_cleans_up_when_killed_during_startup(scratch):
    script = "import coracle_cluster, sys; coracle_cluster.Cluster().start(); sys.stdin.read()"
    with process_group([sys.executable, "-c", script], stdin=subprocess.PIPE) as parent:
        until("the cluster has a directory", lambda: any(path.is_dir() for path in scratch.iterdir()))
        [cluster] = psutil.Process(parent.pid).children()
    until("the cluster has exited", lambda: has_exited(cluster))
    assert list(scratch.iterdir()) == []


def test_stop_waits_for_cleanup():
    descriptors = psutil.Process().num_fds()
    with Cluster(agents=0) as cluster:
        process, directory = psutil.Process(cluster.pid), cluster.data_dir
    cluster.stop()
    assert (process.is_running(), directory.exists(), psutil.Process().num_fds()) == (False, False, descriptors)
