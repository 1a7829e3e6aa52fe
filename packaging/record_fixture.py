#!/usr/bin/env python3
"""Records what a Coracle binary stores, as a fixture that the tests of every later version open.

The fixture has a server's data directory, a device's data directory, and a backup. The `formats::` tests expect exactly
the contents that this script creates. It needs Linux with user namespaces, kubectl, and iproute2.
"""

import argparse
import gzip
import http.client
import json
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).resolve().parent.parent
FIXTURES = ROOT / "crates/cli/coracle/tests/e2e/formats/fixtures"
# An HTTP handler that executes the action in its query string.
GUEST = ROOT / "crates/runtime/host-interfaces/tests/guest/guest-p2.wasm"
SENSOR = ROOT / "wasm-samples/tutorial/sensor.wasm"

# Data directories contain their own path and the host name, so neither may depend on the machine. This script and
# the tests each mount a private directory at this path.
WORK = Path("/var/opt")
HOST_NAME = "fixture"

GATEWAY = "127.0.0.1:8080"
DEVICE_WEB = "127.0.0.2:8081"
BROKER = "mqtt://host.coracle.internal:1883"
SERVER_FLAGS = "--gateway-http-port 8080 --gateway-https-port 8443 --backup-interval 0s"
DEVICE_FLAGS = (
    "--server https://127.0.0.1:6443 --node-name edge --node-ip 127.0.0.2 --autonomous --disable-gateway "
    "--expose-host-ports 1883"
)
IGNORE_DISK_USAGE = "--eviction-hard= --image-gc-high-threshold=100"

# A debug build on a busy machine takes minutes to compile a module.
TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class Dialect:
    """The commands that differ between versions."""

    deploy: str = "deploy"
    create_device_token: str = "join-token create --device"
    device_flags: str = ""
    has_wasm_admission_policies: bool = False


DIALECTS = {
    "c4a5d6c0": Dialect("run", "token create --agent", "--node-taint site=field:NoSchedule", True),
}

OBJECTS = """
apiVersion: v1
kind: Namespace
metadata: {name: team}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: team, name: settings}, data: {color: green}}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: team, name: password}, stringData: {value: hunter2}}
"""

DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: PLURAL.GROUP}
spec:
  group: GROUP
  scope: Cluster
  names: {plural: PLURAL, kind: KIND}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""

DEVICE_WORKLOAD = f"""
apiVersion: v1
kind: Secret
metadata: {{name: sensor}}
stringData:
  runtime-config.toml: |
    [mqtt_outbox]
    path = "/data/outbox"
    address = "{BROKER}"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: sensor}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 200Mi}}}}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: sensor}}
spec:
  selector: {{matchLabels: {{app: sensor}}}}
  template:
    metadata:
      labels: {{app: sensor}}
      annotations: {{keyvalue.coracle.dev/store: node}}
    spec:
      nodeSelector: {{coracle.dev/autonomous: "true"}}
      tolerations: [{{key: coracle.dev/device, operator: Exists}}, {{key: site, operator: Exists}}]
      containers:
      - name: sensor
        image: coracle.local/default/sensor:v1
        env: [{{name: MQTT_ADDRESS, value: "{BROKER}"}}, {{name: MQTT_TOPIC, value: readings}}]
        resources: {{limits: {{devices.coracle.dev/serial: 1}}}}
        volumeMounts:
        - {{name: data, mountPath: /data}}
        - {{name: config, mountPath: /runtime-config.toml, subPath: runtime-config.toml}}
      - name: web
        image: coracle.local/default/web:v1
        ports: [{{containerPort: 8080, hostPort: 8081}}]
        volumeMounts: [{{name: data, mountPath: /data}}]
      volumes:
      - {{name: data, persistentVolumeClaim: {{claimName: sensor}}}}
      - {{name: config, secret: {{secretName: sensor}}}}
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the full coracle binary of the version to record")
    parser.add_argument("name", help="the name of the fixture, such as the version")
    parser.add_argument("--out", type=Path, default=FIXTURES, metavar="DIR", help="the directory of all fixtures")
    arguments = parser.parse_args()

    fixture = arguments.out.resolve() / arguments.name
    if fixture.exists():
        sys.exit(f"error: {fixture} already exists")

    scratch = Path(tempfile.mkdtemp(prefix="coracle-fixture-"))
    try:
        isolate(arguments.binary.resolve(strict=True), scratch)
        record(DIALECTS.get(arguments.name, Dialect()))
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"error: failed to record the fixture: {error}\nhint: read the logs in {scratch}")

    shutil.copytree(WORK / "out", fixture)
    run("umount coracle")
    shutil.rmtree(scratch)
    print(fixture)


def isolate(binary: Path, scratch: Path) -> None:
    """Gives this process a dedicated network, a neutral identity, and the binary and `scratch` at neutral paths."""
    user = os.getuid()
    group = os.getgid()
    os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET | os.CLONE_NEWUTS | os.CLONE_NEWNS)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    Path("/proc/self/gid_map").write_text(f"0 {group} 1")
    socket.sethostname(HOST_NAME)

    run(f"mount --bind {shlex.quote(str(scratch))} {WORK}")
    os.chdir(WORK)
    Path("out").mkdir()
    Path("coracle").touch()
    Path("machine-id").write_text("f" * 32)
    run("ip link set lo up")
    run(f"mount --bind {shlex.quote(str(binary))} coracle")
    if Path("/etc/machine-id").exists():
        run("mount --bind machine-id /etc/machine-id")


def record(dialect: Dialect) -> None:
    sensor, serial_port = os.openpty()
    with daemon("server", f"up {SERVER_FLAGS}", "kubeconfig: ") as server:
        if dialect.has_wasm_admission_policies:
            record_policy_backup()
        create_objects()
        create_applications(dialect)

        token = coracle(dialect.create_device_token)
        device_flags = f"{DEVICE_FLAGS} --token {token} {dialect.device_flags}"
        with daemon("device", f"agent {device_flags} --device serial={os.ttyname(serial_port)}", "node ") as device:
            create_device_workload()
            device_uid = run("kubectl get node edge -o jsonpath={.metadata.uid}")
            back_up("backup.tar.gz")

            server.terminate()
            server.wait(TIMEOUT_SECONDS)
            queue_readings(sensor)
            # Devices lose power more often than they are shut down.
            device.kill()
            device.wait(TIMEOUT_SECONDS)

    archive("server")
    archive("device")
    facts = {
        "version": coracle("--version").splitlines()[0],
        "serverFlags": SERVER_FLAGS.split(),
        "deviceFlags": device_flags.split(),
        "deviceUid": device_uid,
    }
    Path("out/fixture.json").write_text(json.dumps(facts, indent=2) + "\n")


def record_policy_backup() -> None:
    """Backs up the cluster while it has a WasmAdmissionPolicy, which no later version can migrate."""
    rule = {"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["DELETE"], "resources": ["widgets"]}
    spec = {"image": "coracle.local/samples/policy:latest", "matchConstraints": {"resourceRules": [rule]}}
    create_custom_object("admission.coracle.dev", "WasmAdmissionPolicy", "wasmadmissionpolicies", "keep-widgets", spec)
    back_up("backup-with-policy.tar.gz")
    run("kubectl delete wasmadmissionpolicy keep-widgets")


def create_objects() -> None:
    run("kubectl apply -f -", OBJECTS)
    create_custom_object("example.com", "Widget", "widgets", "gear", {"teeth": 12})


def create_custom_object(group: str, kind: str, plural: str, name: str, spec: dict[str, object]) -> None:
    run("kubectl apply -f -", DEFINITION.replace("GROUP", group).replace("KIND", kind).replace("PLURAL", plural))
    run(f"kubectl wait --for condition=Established crd/{plural}.{group}")
    instance = {"apiVersion": f"{group}/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    run("kubectl apply -f -", json.dumps(instance))


def create_applications(dialect: Dialect) -> None:
    shutil.copy(GUEST, "web.wasm")
    deploy = f"{dialect.deploy} --timeout {TIMEOUT_SECONDS}s"

    # Four releases, from two uploads.
    coracle("app secret set -a shop API_KEY=leaked")
    Path("upload.txt").write_text("first")
    coracle(f"{deploy} web.wasm --name shop --file upload.txt --volume 20Mi --sqlite default --env MODE=test")
    Path("upload.txt").write_text("second")
    coracle(f"{deploy} web.wasm --name shop --file upload.txt --host shop.example.com --schedule '0 3 1 1 * /cleanup'")
    coracle("app secret set -a shop API_KEY=rotated")
    coracle("app env set -a shop MODE=live")

    expect(GATEWAY, "shop.example.com", "/?blob,logo,anchor", "anchor")
    coracle("app kv set -a shop greeting hello")
    coracle("app sql -a shop 'CREATE TABLE items (name TEXT)'")
    coracle("app sql -a shop 'INSERT INTO items VALUES (?)' --param teapot")
    coracle("app backup create -a shop")
    coracle("app sql -a shop 'INSERT INTO items VALUES (?)' --param kettle")

    Path("site").mkdir()
    Path("site/index.html").write_text("welcome")
    coracle(f"{deploy} ./site --name site --scale-to-zero 5m")

    # A deleted application, whose data is retained.
    coracle(f"{deploy} web.wasm --name notes --volume 1Mi")
    expect(GATEWAY, "notes.localhost", "/?blob,note,retained", "retained")
    coracle("app delete notes")
    wait("the pods of notes to be deleted", lambda: "notes" not in run("kubectl get pods -o name"))


def create_device_workload() -> None:
    shutil.copy(SENSOR, "sensor.wasm")
    coracle("image push sensor.wasm default/sensor:v1")
    coracle("image push web.wasm default/web:v1")
    run("kubectl apply -f -", DEVICE_WORKLOAD)
    run(f"kubectl rollout status daemonset/sensor --timeout {TIMEOUT_SECONDS}s")
    expect(DEVICE_WEB, "edge", "/?blob,calibration,0.25", "0.25")
    expect(DEVICE_WEB, "edge", "/?set,default,unit,celsius", "celsius")


def queue_readings(sensor: int) -> None:
    """Fills the outbox. No broker is running."""
    os.write(sensor, b"20.1\n20.2\n20.3\n")
    logs = Path("device/edge/logs")
    wait("the last reading", lambda: any("accepted 20.3" in log.read_text() for log in logs.rglob("*.log")))


def back_up(name: str) -> None:
    coracle("backup create --output backup.tar")
    Path("out", name).write_bytes(gzip.compress(Path("backup.tar").read_bytes(), mtime=0))
    Path("backup.tar").unlink()


def archive(machine: str) -> None:
    """Packs a data directory, without the files that a binary does not need or creates again."""

    def select(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        path = PurePosixPath(entry.name)
        if path.suffix == ".log" or path.name == "ballast":
            return None
        return entry

    with tarfile.open(f"out/{machine}.tar.gz", "w:gz") as packed:
        packed.add(machine, filter=select)


@contextmanager
def daemon(machine: str, command: str, ready: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a server or an agent in the data directory `machine`. Waits for a line that starts with `ready`."""
    log = Path(f"{machine}.log")
    arguments = shlex.split(f"./coracle {command} {IGNORE_DISK_USAGE} --data-dir {WORK / machine}")
    with log.open("w") as output:
        process = subprocess.Popen(arguments, env=environment(), stdout=output, stderr=output)

    def is_ready() -> bool:
        if process.poll() is not None:
            raise subprocess.CalledProcessError(process.returncode, arguments)
        return any(line.startswith(ready) for line in log.read_text().splitlines())

    try:
        wait(f"the {machine} to start", is_ready)
        yield process
    finally:
        process.kill()
        process.wait()


def expect(address: str, host: str, target: str, expected: str) -> None:
    """Repeats a request until the response has the expected body."""

    def responds() -> bool:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", target, headers={"Host": host})
            return connection.getresponse().read().decode() == expected
        except ConnectionError:
            return False
        finally:
            connection.close()

    wait(f"{expected!r} from {host}{target}", responds)


def wait(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT_SECONDS} seconds for {what}")
        time.sleep(0.5)


def coracle(command: str) -> str:
    return run(f"./coracle {command}")


def run(command: str, stdin: str = "") -> str:
    print(command, file=sys.stderr)
    arguments = shlex.split(command)
    result = subprocess.run(arguments, env=environment(), input=stdin, stdout=subprocess.PIPE, text=True, check=True)
    return result.stdout.strip()


def environment() -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(WORK),
        "KUBECONFIG": str(WORK / "server/kubeconfig"),
        "CORACLE_DATA_DIR": str(WORK / "server"),
        # Compiled code is large, and specific to the machine.
        "CORACLE_CODE_CACHE_DIR": os.environ.get("CORACLE_CODE_CACHE_DIR", str(WORK / "code")),
    }


if __name__ == "__main__":
    main()
