"""A minimal Kubernetes client, so that the fixtures do not depend on a client library."""

import base64
import http.client
import json
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import yaml

from ._errors import ApiError

#: Socket timeout for API requests.
REQUEST_TIMEOUT_SECONDS = 60


class Api:
    """Sends requests as the administrator. Opens one connection per request for thread and fork safety."""

    def __init__(self, kubeconfig: Path):
        config = yaml.safe_load(kubeconfig.read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self._address = urlsplit(cluster["server"]).netloc
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        # `ssl` loads keys only from files. This file is deleted with the cluster's private directory.
        identity = kubeconfig.with_name("python-client.pem")
        identity.touch(0o600)
        identity.write_bytes(b"\n".join(base64.b64decode(user[f"client-{k}-data"]) for k in ("certificate", "key")))
        self._tls.load_cert_chain(identity)

    def request(self, method: str, path: str, body: Any, content_type: str) -> Any:
        """Returns the decoded JSON response, or the raw text for other content types."""
        connection = http.client.HTTPSConnection(self._address, context=self._tls, timeout=REQUEST_TIMEOUT_SECONDS)
        try:
            encoded = None if body is None else json.dumps(body, ensure_ascii=False).encode()
            connection.request(method, path, encoded, {"Content-Type": content_type})
            response = connection.getresponse()
            content = response.read().decode(errors="replace")
        finally:
            connection.close()
        if response.headers.get_content_type() == "application/json":
            content = json.loads(content)
        if response.status >= 400:
            status = content if isinstance(content, dict) else {"message": content}
            raise ApiError(f"{method} {path}: {status.get('message')}", response.status, status.get("reason", ""))
        return content

    def path_of(self, obj: Mapping, namespace: str) -> str:
        """Resolves an object's API path through discovery. `namespace` is the default namespace."""
        version, kind, metadata = obj["apiVersion"], obj["kind"], obj["metadata"]
        prefix = f"/apis/{version}" if "/" in version else f"/api/{version}"
        for resource in self.request("GET", prefix, None, "application/json")["resources"]:
            if resource["kind"] == kind and "/" not in resource["name"]:
                if resource["namespaced"]:
                    prefix += f"/namespaces/{quote(metadata.get('namespace') or namespace, safe='')}"
                return f"{prefix}/{resource['name']}/{quote(metadata['name'], safe='')}"
        raise ApiError(f"{version} has no kind {kind}", 404, "NotFound")
