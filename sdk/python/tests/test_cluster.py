"""Tests `Cluster` against the real binary."""

import http.client
import time
from pathlib import Path

import pytest
from coracle_cluster import ApiError, Cluster, CoracleError, find_binary

SAMPLES = Path(__file__).parents[3] / "wasm-samples"

WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {kind: Widget, plural: widgets}
  versions:
  - {name: v1, served: true, storage: true,
     schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
---
apiVersion: v1
kind: List
items:
- apiVersion: example.com/v1
  kind: Widget
  metadata: {name: one}
  spec: {day: 2024-01-02, operator: =, count: 3, text: "ünï 🛶"}
"""


def fetch(host, port):
    """Retries a GET request, since a node port opens shortly after its pods become ready."""
    deadline = time.monotonic() + 120
    while True:
        connection = http.client.HTTPConnection(host, port, timeout=60)
        try:
            connection.request("GET", "/")
            return connection.getresponse().read().decode()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)
        finally:
            connection.close()


def test_applied_manifest_serves_on_node_port(cluster, namespace):
    deployment, _service = cluster.apply(SAMPLES / "hello.yaml", namespace=namespace)
    assert cluster.wait(deployment, "Available")["metadata"]["namespace"] == namespace
    assert fetch(cluster.node_ip, 30080).startswith("Hello")


def test_loaded_image_runs_on_every_node(cluster, namespace):
    cluster.load_image(SAMPLES / "prebuilt/hello.wasm", "mine:v1")
    nodes = [node["metadata"]["name"] for node in cluster.get("/api/v1/nodes")["items"]]
    assert len(nodes) == len(set(cluster.node_ips)) == 2
    containers = [{"name": "c", "image": "mine:v1", "imagePullPolicy": "Never"}]
    for node in nodes:
        spec = {"nodeName": node, "containers": containers}
        [pod] = cluster.apply(
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": spec}, namespace=namespace
        )
        cluster.wait(pod, "Ready")


def test_rejects_invalid_image(cluster):
    with pytest.raises(CoracleError, match=r"failed to load image .*hello.yaml: error"):
        cluster.load_image(SAMPLES / "hello.yaml", "mine:v2")


def test_applies_crd_with_custom_resource_and_preserves_scalars(cluster):
    _definition, widget = cluster.apply(WIDGETS)
    assert widget["spec"] == {"day": "2024-01-02", "operator": "=", "count": 3, "text": "ünï 🛶"}


@pytest.mark.parametrize(
    ("manifest", "message"),
    [
        ("app.yaml", "pathlib.Path"),
        ("kind: Pod", "expected apiVersion"),
        ("{apiVersion: v1, kind: Boat, metadata: {name: a}}", "no kind Boat"),
        ("{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, dta: {}}", "dta"),
    ],
)
def test_rejects_invalid_manifest(cluster, manifest, message):
    with pytest.raises(CoracleError, match=message):
        cluster.apply(manifest)


def test_api_error_includes_status(cluster):
    with pytest.raises(ApiError) as error:
        cluster.get("/api/v1/namespaces/none")
    assert (error.value.code, error.value.reason) == (404, "NotFound")
    assert cluster.get("/readyz") == "ok"


def test_wait_timeout_shows_status(cluster):
    with pytest.raises(TimeoutError, match="phase: Active"):
        cluster.wait({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}, "Ready", timeout=0)


def test_wait_ignores_stale_condition(cluster):
    cluster.apply(WIDGETS)
    widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "stale"}}
    widget["status"] = {"observedGeneration": 1, "conditions": [{"type": "Ready", "status": "True"}]}
    cluster.wait(cluster.apply(widget)[0], "Ready", timeout=0)
    with pytest.raises(TimeoutError):
        cluster.wait(cluster.apply({**widget, "spec": {"count": 1}})[0], "Ready", timeout=0)


def test_startup_failure_reports_cause():
    broken = Cluster(manifests=["/no/such.yaml"])
    with pytest.raises(CoracleError, match="/no/such.yaml"):
        broken.start()
    with pytest.raises(CoracleError, match="not running"):
        broken.get("/")


def test_startup_times_out(tmp_path):
    silent = tmp_path / "silent"
    silent.write_text("#!/bin/sh\nread -r _\n")
    silent.chmod(0o755)
    with pytest.raises(CoracleError, match="not ready within"):
        Cluster(binary=silent, timeout=0.05).start()


def test_coracle_bin_overrides_path(tmp_path, monkeypatch):
    for name in ("coracle", "other"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CORACLE_BIN", str(tmp_path / "other"))
    assert find_binary() == tmp_path / "other"
    monkeypatch.setenv("CORACLE_BIN", "/no/such")
    with pytest.raises(CoracleError, match="CORACLE_BIN is /no/such"):
        find_binary()
    monkeypatch.delenv("CORACLE_BIN")
    assert find_binary() == tmp_path / "coracle"
