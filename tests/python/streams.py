"""Tests exec (stdin and exit codes) and port forwarding with the official Python client.

Uses the cluster in KUBECONFIG and exits with a nonzero status on failure.
"""
import time

from kubernetes import client, config
from kubernetes.stream import portforward, stream


def main():
    config.load_kube_config()
    core = client.CoreV1Api()
    _, context = config.list_kube_config_contexts()
    namespace = context["context"]["namespace"]

    def execute(command, **options):
        settings = {"stdin": False, "stdout": True, "stderr": True, "tty": False, **options}
        return stream(
            core.connect_get_namespaced_pod_exec, "toolbox", namespace, command=command, **settings
        )

    assert execute(["echo", "hello", "you"]) == "hello you\n"

    session = execute(["sh"], stdin=True, _preload_content=False)
    session.write_stdin("echo first\n")
    assert session.readline_stdout(timeout=20) == "first"
    session.write_stdin("echo second >&2\nexit 3\n")
    assert session.readline_stderr(timeout=20) == "second"
    session.run_forever(timeout=20)
    assert session.returncode == 3, session.returncode
    session.close()

    ports = portforward(core.connect_get_namespaced_pod_portforward, "web", namespace, ports="8080,81")
    http = ports.socket(8080)
    http.setblocking(True)
    http.sendall(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
    response = b""
    while chunk := http.recv(4096):
        response += chunk
    assert response.startswith(b"HTTP/1.1 200"), response
    assert ports.error(8080) is None, ports.error(8080)
    while ports.connected and ports.error(81) is None:
        time.sleep(0.01)
    assert "refused" in ports.error(81), ports.error(81)


main()
