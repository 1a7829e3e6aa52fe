"""The pytest fixtures `cluster`, `namespace` and `kubeconfig`. Clusters start on first use."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from ._cluster import Cluster
from ._errors import ApiError

_SCOPES = ("session", "module", "class", "function")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("coracle_scope", f"scope of the cluster fixture: {', '.join(_SCOPES)}", default="session")
    parser.addini("coracle_agents", "number of nodes per cluster", default="1")
    parser.addini("coracle_manifests", "manifests to apply at cluster startup", type="paths", default=[])


def pytest_configure(config: pytest.Config) -> None:
    if config.getini("coracle_scope") not in _SCOPES:
        raise pytest.UsageError(f"coracle_scope must be one of {', '.join(_SCOPES)}")
    if not str(config.getini("coracle_agents")).isdecimal():
        raise pytest.UsageError("coracle_agents must be a number")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    """Adds the cluster's log to the report of a test that fails."""
    report = (yield).get_result()
    used = (getattr(item, "funcargs", None) or {}).get("cluster")
    if report.failed and isinstance(used, Cluster) and (log := used.logs()):
        report.sections.append(("Captured Coracle log", log))


@pytest.fixture(scope=lambda fixture_name, config: config.getini("coracle_scope"))
def cluster(pytestconfig: pytest.Config) -> Iterator[Cluster]:
    """A running cluster, shared according to `coracle_scope`. Each pytest-xdist worker gets a separate one."""
    agents, manifests = pytestconfig.getini("coracle_agents"), pytestconfig.getini("coracle_manifests")
    with Cluster(agents=int(agents), manifests=manifests) as running:
        yield running


@pytest.fixture
def namespace(cluster: Cluster) -> Iterator[str]:
    """The name of a new namespace that is ready for pods. It is deleted asynchronously after the test."""
    name = cluster.request("POST", "/api/v1/namespaces", {"metadata": {"generateName": "test-"}})["metadata"]["name"]
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": name}}
    cluster.wait(account, bool)
    yield name
    try:
        cluster.request("DELETE", f"/api/v1/namespaces/{name}")
    except ApiError as error:
        # The test may have deleted it.
        if error.code not in (404, 409):
            raise


@pytest.fixture
def kubeconfig(cluster: Cluster, namespace: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A kubeconfig that defaults to the test's namespace. Exported as `$KUBECONFIG` during the test."""
    config = yaml.safe_load(cluster.kubeconfig.read_text())
    for context in config["contexts"]:
        context["context"]["namespace"] = namespace
    # Store it in the cluster directory so that it is removed even if the tests are killed.
    path = cluster.data_dir / f"kubeconfig-{namespace}"
    path.touch(0o600)
    path.write_text(yaml.safe_dump(config))
    monkeypatch.setenv("KUBECONFIG", str(path))
    yield path
    path.unlink(missing_ok=True)
