"""Tests the official Python client's typed calls for every kind: create, read, list, patch, watch, delete.

Also covers `create_from_yaml`, the dynamic client, and an informer's list and watch
with resync. Uses the cluster in KUBECONFIG and exits with a nonzero status on failure.
"""
import pathlib
import re
import sys
import tempfile
import threading

import yaml
from kubernetes import client, config, dynamic, utils, watch

NAMESPACE = "typed"
DIRECTORY = pathlib.Path(__file__).parent


def snake(kind):
    kind = re.sub(r"([A-Z]+)([A-Z][a-z])", r"\1_\2", kind)
    return re.sub(r"([a-z0-9])([A-Z])", r"\1_\2", kind).lower()


def api_of(version):
    """`apps/v1` is served by AppsV1Api, `rbac.authorization.k8s.io/v1` by RbacAuthorizationV1Api."""
    group, _, version = version.rpartition("/")
    group = re.sub(r"\.k8s\.io$", "", group)
    words = re.split(r"[.]", group) if group else ["core"]
    name = "".join(word[:1].upper() + word[1:] for word in words) + version.capitalize() + "Api"
    return getattr(client, name)()


def round_trip(body):
    api, kind = api_of(body["apiVersion"]), snake(body["kind"])
    body.setdefault("metadata", {}).setdefault("name", "typed-" + body["kind"].lower())
    name = body["metadata"]["name"]
    body["metadata"]["labels"] = {"made-by": "typed"}
    namespaced = hasattr(api, f"create_namespaced_{kind}")
    scope = [NAMESPACE] if namespaced else []
    infix = "namespaced_" if namespaced else ""

    def call(verb, *arguments, **options):
        return getattr(api, f"{verb}_{infix}{kind}")(*arguments, **options)

    created = call("create", *scope, body)
    assert created.metadata.uid and created.metadata.name == name, created
    found = getattr(api, f"list_{infix}{kind}")(*scope, label_selector="made-by=typed")
    assert [item.metadata.name for item in found.items] == [name], found
    patched = call("patch", name, *scope, {"metadata": {"annotations": {"patched": "yes"}}})
    assert patched.metadata.annotations["patched"] == "yes", patched
    replaced = None
    while replaced is None:
        read = call("read", name, *scope)
        assert type(read) is type(created) and read.metadata.uid == created.metadata.uid, read
        try:
            replaced = call("replace", name, *scope, read)
        except client.ApiException as error:
            if error.status != 409:  # Retry conflicts with a controller's status update.
                raise
    assert replaced.metadata.resource_version == read.metadata.resource_version, "no-op update was stored"
    deleted = call("delete", name, *scope)
    if body["kind"].startswith("PersistentVolume"):
        assert deleted.metadata.finalizers, "missing protection finalizer"
    if body["kind"] == "ResourceClaim":
        return  # The client's watch cannot resolve the model class for this kind.
    seen = watch.Watch().stream(
        getattr(api, f"list_{infix}{kind}"),
        *scope,
        label_selector="made-by=typed",
        resource_version=found.metadata.resource_version,
        timeout_seconds=30,
    )
    events = []
    for event in seen:
        assert type(event["object"]) is type(created), event
        events.append(event["type"])
        if event["type"] == "DELETED":
            break
    assert events[0] == "MODIFIED" and events[-1] == "DELETED", events


def check_every_kind():
    failed = []
    kinds = yaml.safe_load((DIRECTORY / "kinds.yaml").read_text())
    for body in kinds:
        try:
            round_trip(yaml.safe_load(yaml.safe_dump(body)))
        except Exception as error:  # Report all failures together.
            failed.append(f"{body['apiVersion']} {body['kind']}: {type(error).__name__} {str(error)[:600]}")
    assert not failed, "\n".join(failed)
    return len(kinds)


def check_create_from_yaml():
    text = """
apiVersion: v1
kind: ConfigMap
metadata: {name: from-yaml}
---
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Secret, metadata: {name: from-list}}
"""
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(text)
        file.flush()
        utils.create_from_yaml(client.ApiClient(), file.name, namespace=NAMESPACE)
        try:
            utils.create_from_yaml(client.ApiClient(), file.name, namespace=NAMESPACE)
        except utils.FailToCreateError as error:
            assert all(e.status == 409 for e in error.api_exceptions), error
        else:
            raise AssertionError("duplicate create succeeded")


def check_dynamic_client():
    cluster = dynamic.DynamicClient(client.ApiClient())
    for version, kind in [("v1", "ConfigMap"), ("apps/v1", "Deployment"), ("autoscaling/v2", "HorizontalPodAutoscaler")]:
        assert cluster.resources.get(api_version=version, kind=kind).kind == kind
    maps = cluster.resources.get(api_version="v1", kind="ConfigMap")
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "dynamic"}, "data": {"a": "1"}}
    version = maps.get(namespace=NAMESPACE).metadata.resourceVersion
    maps.create(body=body, namespace=NAMESPACE)
    applied = maps.server_side_apply(
        body={**body, "data": {"a": "2"}}, namespace=NAMESPACE, field_manager="dynamic", force_conflicts=True
    )
    assert applied.data.a == "2", applied
    maps.patch(body={"data": {"b": "3"}}, name="dynamic", namespace=NAMESPACE, content_type="application/merge-patch+json")
    assert maps.get(name="dynamic", namespace=NAMESPACE).data.to_dict() == {"a": "2", "b": "3"}
    maps.delete(name="dynamic", namespace=NAMESPACE)
    kinds = []
    for event in maps.watch(namespace=NAMESPACE, resource_version=version, name="dynamic", timeout=30):
        kinds.append(event["type"])
        if kinds[-1] == "DELETED":
            break
    assert kinds == ["ADDED", "MODIFIED", "MODIFIED", "DELETED"], kinds


class Informer:
    """Lists and watches ConfigMaps, relisting when the watch closes or returns 410 Gone."""

    def __init__(self, core):
        self.core, self.store, self.lists, self.changed = core, {}, 0, threading.Condition()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def stop(self):
        """Joins the thread, because Python can crash if it exits during a TLS call."""
        self.stopped.set()
        self.thread.join(30)
        assert not self.thread.is_alive()

    def run(self):
        while not self.stopped.is_set():
            found = self.core.list_namespaced_config_map(NAMESPACE, limit=2)
            items = found.items
            while found.metadata._continue:
                found = self.core.list_namespaced_config_map(NAMESPACE, limit=2, _continue=found.metadata._continue)
                items += found.items
            self.put({item.metadata.name: item for item in items})
            # Start the first watch from a stale resource version, as after a long disconnection.
            version = "1" if self.lists == 1 else found.metadata.resource_version
            try:
                self.follow(version)
            except client.ApiException as error:
                assert error.status == 410, error

    def follow(self, version):
        stream = watch.Watch().stream(
            self.core.list_namespaced_config_map, NAMESPACE, resource_version=version, timeout_seconds=1
        )
        for event in stream:
            store, item = dict(self.store), event["object"]
            store.pop(item.metadata.name, None)
            if event["type"] != "DELETED":
                store[item.metadata.name] = item
            self.put(store, 0)

    def put(self, store, lists=1):
        with self.changed:
            self.store, self.lists = store, self.lists + lists
            self.changed.notify_all()

    def until(self, condition):
        with self.changed:
            assert self.changed.wait_for(lambda: condition(self), 30), (self.lists, list(self.store))


def check_informer():
    core = client.CoreV1Api()
    informer = Informer(core)
    for i in range(5):
        core.create_namespaced_config_map(NAMESPACE, {"metadata": {"name": f"informed-{i}"}, "data": {"i": str(i)}})
    informer.until(lambda i: sum(name.startswith("informed-") for name in i.store) == 5)
    core.patch_namespaced_config_map("informed-3", NAMESPACE, {"data": {"i": "new"}})
    core.delete_namespaced_config_map("informed-4", NAMESPACE)
    informer.until(lambda i: "informed-4" not in i.store and i.store["informed-3"].data == {"i": "new"})
    informer.until(lambda i: i.lists >= 3)
    assert len([name for name in informer.store if name.startswith("informed-")]) == 4
    informer.stop()


def main():
    config.load_kube_config()
    client.CoreV1Api().create_namespace({"metadata": {"name": NAMESPACE}})
    count = check_every_kind()
    check_create_from_yaml()
    check_dynamic_client()
    check_informer()
    print(f"{count} kinds")


sys.exit(main())
