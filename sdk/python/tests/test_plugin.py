"""Tests the pytest fixtures from a sample project."""

import re
import subprocess
from pathlib import Path

EXAMPLES = "\n".join(re.findall(r"```python\n(.*?)```", (Path(__file__).parents[1] / "README.md").read_text(), re.S))

NAMESPACES = """
import os
seen = []

def test_first(cluster, namespace, kubeconfig):
    assert os.environ["KUBECONFIG"] == str(kubeconfig) and f"namespace: {namespace}" in kubeconfig.read_text()
    assert cluster.node_ips == [] and cluster.get("/api/v1/namespaces/prepared")
    seen.extend([cluster.pid, namespace, kubeconfig])

def test_second(cluster, namespace):
    pid, former, kubeconfig = seen
    assert (cluster.pid, kubeconfig.exists()) == (pid, False) and namespace != former
    assert os.environ.get("KUBECONFIG") != str(kubeconfig)
    phases = {n["metadata"]["name"]: n["status"]["phase"] for n in cluster.get("/api/v1/namespaces")["items"]}
    assert phases.get(former) != "Active"

def test_that_fails(cluster):
    assert False
"""


def run(command):
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600).stdout


def test_readme_examples(project):
    printed = run([*project(EXAMPLES), "-s"])
    assert " 2 passed" in printed and "['node-1', 'node-2']" in printed, printed


def test_fixtures_share_cluster_isolate_namespaces_and_report_log(project, monkeypatch):
    monkeypatch.setenv("RUST_LOG", "info")
    command = project(NAMESPACES, "coracle_agents = 0\ncoracle_manifests = prepared.yaml")
    Path("prepared.yaml").write_text("{apiVersion: v1, kind: Namespace, metadata: {name: prepared}}")
    printed = run(command)
    assert "1 failed, 2 passed" in printed and "Captured Coracle log" in printed, printed


def test_reports_invalid_setting(project):
    assert "coracle_scope must be one of" in run(project("", "coracle_scope = day"))
