"""A test operator that copies each Widget's size into a ConfigMap.

It makes the assumptions of a controller-runtime manager: the namespace for leader election is in the ServiceAccount's
directory, and the webhook's certificate is below the temporary directory.
"""

import argparse
import datetime
import http.server
import json
import os
import signal
import ssl
import sys
import tempfile
import threading
from pathlib import Path

from kubernetes import client, config

NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
LEASE = "widget.example.com"


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves probes and the validating webhook."""

    def do_GET(self):
        self.respond({})

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        response = {"uid": request["uid"], "allowed": request["object"]["spec"]["size"] >= 0}
        if not response["allowed"]:
            response["status"] = {"message": "size must not be negative"}
        self.respond({**review, "response": response})

    def respond(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve(address, certificates=None):
    host, port = address.split(":")
    server = http.server.ThreadingHTTPServer((host, int(port)), Handler)
    if certificates:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificates / "tls.crt", certificates / "tls.key")
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def try_lead(namespace):
    """The lease never expires, so a replica takes over only if SIGTERM has let the leader release it."""
    now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    lease = {"metadata": {"name": LEASE}, "spec": {"holderIdentity": os.environ["HOSTNAME"], "acquireTime": now}}
    try:
        client.CoordinationV1Api().create_namespaced_lease(namespace, lease)
    except client.ApiException as error:
        if error.status != 409:
            raise
        return False
    return True


def reconcile():
    for widget in client.CustomObjectsApi().list_cluster_custom_object("example.com", "v1", "widgets")["items"]:
        name, namespace = widget["metadata"]["name"], widget["metadata"]["namespace"]
        config_map = {"metadata": {"name": name}, "data": {"size": str(widget["spec"]["size"])}}
        try:
            client.CoreV1Api().create_namespaced_config_map(namespace, config_map)
        except client.ApiException as error:
            if error.status != 409:
                print(f"failed to reconcile {name}: {error.status} {error.body}", file=sys.stderr)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--leader-elect", action="store_true", required=True)
    parser.add_argument("--health-probe-bind-address")
    parser.add_argument("--metrics-bind-address")
    parser.add_argument("--webhook-bind-address", default=":9443")
    arguments = parser.parse_args()
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stop.set).start())
    config.load_incluster_config()
    namespace = NAMESPACE_FILE.read_text()
    serve(arguments.webhook_bind_address, Path(tempfile.gettempdir(), "k8s-webhook-server/serving-certs"))
    serve(arguments.metrics_bind_address)
    serve(arguments.health_probe_bind_address)
    is_leader = False
    while not stop.wait(0.2):
        is_leader = is_leader or try_lead(namespace)
        if is_leader:
            reconcile()
    if is_leader:
        client.CoordinationV1Api().delete_namespaced_lease(LEASE, namespace)


main()
