"""Checks that clusters leak no processes, ports or files, however the tests exit.

`CORACLE_PARALLEL` is the number of tests that run at once, each with a cluster. 50 need some gigabytes.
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
SECONDS_MAX = 120 + 10 * PARALLEL

# Every test takes the same node port, reports, and stays until it is released: all of them are running at once.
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
        sys.exit()  # through `__exit__`, which must leave the parent's cluster alone
    os.wait()
    assert cluster.get("/readyz") == "ok"
    pid = cluster.pid
    if os.fork() == 0:
        print(pid, flush=True)
    sys.stdin.read()
"""


def until(what, check):
    deadline = time.monotonic() + SECONDS_MAX
    while not check():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)


def has_ended(process):
    """An orphan remains a zombie if the container's init process does not reap it."""
    try:
        return not process.is_running() or (process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1)
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def scratch(monkeypatch):
    """The temporary directory of child processes. Its path is short, as those of unix sockets must be."""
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


@pytest.mark.parametrize("ending", ["pass", "kill the runner", "kill its process group"])
def test_parallel_tests_leave_nothing(project, scratch, ending):
    command = project(TESTS.format(count=PARALLEL), "coracle_scope = function")
    with process_group([*command, "-q", "-n", str(PARALLEL)]) as runner:
        until("all tests run", lambda: runner.poll() is not None or len(list(Path().glob("*.json"))) == PARALLEL)
        reports = [json.loads(file.read_text()) for file in Path().glob("*.json")]
        assert len({report["node"] for report in reports}) == len(list(scratch.iterdir())) == PARALLEL
        clusters = [psutil.Process(report["pid"]) for report in reports]
        # By inode: another test may get the same port number as soon as it is free.
        sockets = {inode for cluster in clusters for inode in socket_inodes(cluster.pid)} & listening_inodes()
        assert len(sockets) >= PARALLEL
        processes = psutil.Process(runner.pid).children(recursive=True)

        if ending == "pass":
            Path("release").touch()
            assert runner.wait(SECONDS_MAX) == 0
            assert all(map(has_ended, clusters))
        elif ending == "kill the runner":
            runner.kill()
        else:
            os.killpg(runner.pid, signal.SIGKILL)
        until("all processes have ended", lambda: all(map(has_ended, processes)))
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
def test_a_forked_child_neither_stops_the_cluster_nor_keeps_it_alive(scratch):
    with process_group([sys.executable, "-c", FORKS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        cluster = psutil.Process(int(parent.stdout.readline()))
        [forked] = [child for child in psutil.Process(parent.pid).children() if child != cluster]
        parent.kill()
        until("the cluster has ended", lambda: has_ended(cluster))
        assert not has_ended(forked)
    assert list(scratch.iterdir()) == []


@pytest.mark.usefixtures("project")
def test_a_kill_during_the_start_leaves_nothing(scratch):
    script = "import coracle_cluster, sys; coracle_cluster.Cluster().start(); sys.stdin.read()"
    with process_group([sys.executable, "-c", script], stdin=subprocess.PIPE) as parent:
        until("the cluster has a directory", lambda: any(path.is_dir() for path in scratch.iterdir()))
        [cluster] = psutil.Process(parent.pid).children()
    until("the cluster has ended", lambda: has_ended(cluster))
    assert list(scratch.iterdir()) == []


def test_stop_waits_for_cleanup():
    descriptors = psutil.Process().num_fds()
    with Cluster(agents=0) as cluster:
        process, directory = psutil.Process(cluster.pid), cluster.data_dir
    cluster.stop()
    assert (process.is_running(), directory.exists(), psutil.Process().num_fds()) == (False, False, descriptors)
