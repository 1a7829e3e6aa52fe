"""The `Cluster` class, which manages a cluster in a child process."""

import os
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Self

import yaml

from ._api import Api
from ._binary import find_binary
from ._errors import ApiError, CoracleError
from ._manifest import Manifest, objects_of
from ._process import Process

#: Polling interval for `Cluster.wait`.
POLL_SECONDS = 0.02


class Cluster:
    """An ephemeral cluster. Use it as a context manager, or call `start` and `stop`.

    Args:
        agents: Number of nodes.
        manifests: Manifest files to apply at startup.
        args: Extra flags for `coracle up`.
        binary: Path to the binary. Defaults to the result of `find_binary`.
        timeout: Startup timeout in seconds, and the default timeout for `wait`.
    """

    def __init__(
        self,
        *,
        agents: int = 1,
        manifests: Iterable[str | os.PathLike] = (),
        args: Iterable[str] = (),
        binary: str | os.PathLike | None = None,
        timeout: float = 120,
    ):
        self._flags = ["--agents", str(agents), *(f"--filename={os.fspath(file)}" for file in manifests), *args]
        self._binary = os.fspath(binary or find_binary())
        self._timeout = timeout
        self._process: Process | None = None
        self._ready: dict | None = None
        self._api: Api | None = None

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_exception: object) -> None:
        self.stop()

    def start(self) -> Self:
        """Starts the cluster and waits until it is ready. Startup errors include the cluster log."""
        if self._ready:
            raise CoracleError("the cluster is already running")
        isolated = ["--ephemeral", "--port", "0", "--node-ip", "auto", "--exit-with-stdin", "-o", "json"]
        self._process = Process([self._binary, "up", *isolated, *self._flags])
        try:
            self._ready = self._process.read_ready_line(self._timeout)
            self._api = Api(self.kubeconfig)
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Stops the cluster and waits for cleanup to finish. Idempotent."""
        self._ready = None
        if self._process:
            self._process.stop()

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig."""
        return Path(self._running()["kubeconfig"])

    @property
    def server(self) -> str:
        """The URL of the API server."""
        return self._running()["server"]

    @property
    def data_dir(self) -> Path:
        """The cluster's temporary directory, for `coracle … --data-dir`."""
        return Path(self._running()["dataDir"])

    @property
    def pid(self) -> int:
        """The cluster's process ID."""
        return self._running()["pid"]

    @property
    def node_ips(self) -> list[str]:
        """The address of each node."""
        return list(self._running()["nodeIPs"])

    @property
    def node_ip(self) -> str:
        """The address of the first node, for reaching NodePort Services."""
        if not self.node_ips:
            raise CoracleError("the cluster has no nodes")
        return self.node_ips[0]

    def logs(self) -> str:
        """Returns the tail of the cluster log. Also available after the cluster stops."""
        return self._process.logs() if self._process else ""

    def get(self, path: str) -> Any:
        """Sends a GET request to an API path such as `/api/v1/nodes`."""
        return self.request("GET", path)

    def request(self, method: str, path: str, body: Any = None, content_type: str = "application/json") -> Any:
        """Sends `body` as JSON and returns the decoded response (or raw text). Raises `ApiError` on failure."""
        self._running()
        return self._api.request(method, path, body, content_type)

    def apply(self, manifest: Manifest, *, namespace: str = "default") -> list[dict]:
        """Applies YAML text, a `Path`, a dict or a list of dicts with server-side apply and returns the stored objects.

        `namespace` is the default namespace. A manifest can contain a CRD followed by its custom resources.
        """
        self._running()
        applied = []
        for obj in objects_of(manifest):
            query = "fieldManager=coracle-cluster&force=true&fieldValidation=Strict"
            path = self._api.path_of(obj, namespace)
            stored = self.request("PATCH", f"{path}?{query}", obj, "application/apply-patch+yaml")
            if stored["kind"] == "CustomResourceDefinition":
                stored = self.wait(stored, lambda crd: _has_condition(crd, "Established") and self._serves(crd))
            applied.append(stored)
        return applied

    def wait(self, obj: Mapping, condition: str | Callable[[dict], object], *, timeout: float | None = None) -> dict:
        """Waits until a condition such as `Ready`, or a predicate, is true and returns the current object.

        `obj` needs `apiVersion`, `kind` and `metadata`, and need not exist yet. A named condition counts only if the
        status reflects the object's latest generation. Raises `TimeoutError` with the last status.
        """
        self._running()
        path = self._api.path_of(obj, "default")
        deadline = time.monotonic() + (self._timeout if timeout is None else timeout)
        while True:
            current = self._get_if_exists(path)
            if current and (condition(current) if callable(condition) else _has_condition(current, condition)):
                return current
            if time.monotonic() >= deadline:
                state = yaml.safe_dump({"status": current.get("status")}) if current else "object not found"
                raise TimeoutError(
                    f"timed out waiting for {path} to satisfy {getattr(condition, '__name__', condition)}:\n{state}"
                )
            time.sleep(POLL_SECONDS)

    def load_image(self, file: str | os.PathLike, name: str | None = None) -> None:
        """Loads a `.wasm` file as the image `name`, or the images in an archive, onto every node."""
        command = [self._binary, "image", "--data-dir", self.data_dir, "load", "--", file, *([name] if name else [])]
        loaded = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if loaded.returncode != 0:
            raise CoracleError(f"failed to load image {os.fspath(file)}: {loaded.stderr.strip()}")

    def _running(self) -> dict:
        if not self._ready:
            raise CoracleError("the cluster is not running: use `with Cluster() as cluster`, or call start()")
        return self._ready

    def _get_if_exists(self, path: str) -> dict | None:
        try:
            return self.get(path)
        except ApiError as error:
            if error.code != 404:
                raise
            return None

    def _serves(self, definition: dict) -> bool:
        """Whether discovery lists a CustomResourceDefinition. Discovery can lag behind `Established`."""
        spec = definition["spec"]
        served = [version["name"] for version in spec["versions"] if version["served"]]
        lists = [self._get_if_exists(f"/apis/{spec['group']}/{version}") or {} for version in served]
        return all(any(r["name"] == spec["names"]["plural"] for r in one.get("resources", [])) for one in lists)


def _has_condition(obj: dict, name: str) -> bool:
    status, generation = obj.get("status") or {}, obj["metadata"].get("generation", 0)
    return any(
        condition["type"] == name
        and condition["status"] == "True"
        and status.get("observedGeneration", condition.get("observedGeneration", generation)) >= generation
        for condition in status.get("conditions") or []
    )
