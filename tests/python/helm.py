"""Simulates Helm's API requests: install with hooks, --wait and a release
Secret, upgrade by three-way merge (Helm 3) and by server-side apply (Helm 4), rollback, `lookup`
and uninstall.

Uses the cluster in KUBECONFIG and exits with a nonzero status on failure.
"""
import base64
import copy
import gzip
import json

from kubernetes import client, config, dynamic
from kubernetes.dynamic.exceptions import ConflictError, NotFoundError

NAMESPACE = "helm"
STRATEGIC = "application/strategic-merge-patch+json"


def chart(revision, image="coracle.local/samples/hello:latest", extra=False):
    """Returns a revision's manifests with Helm's ownership labels and annotations."""
    labels = {"app.kubernetes.io/managed-by": "Helm"}
    owned = {"meta.helm.sh/release-name": "boat", "meta.helm.sh/release-namespace": NAMESPACE}
    meta = {"name": "boat", "namespace": NAMESPACE, "labels": labels, "annotations": owned}
    container = {"name": "web", "image": image, "env": [{"name": "REVISION", "value": str(revision)}]}
    template = {"metadata": {"labels": {"app": "boat"}}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}
    manifests = [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": {"revision": str(revision)}},
        {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"selector": {"app": "boat"}, "ports": [{"port": 80, "targetPort": 8080}]}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": meta, "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "boat"}}, "template": template}},
    ]
    if extra:
        manifests.append({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": meta})
    return copy.deepcopy(manifests)


class Helm:
    def __init__(self):
        self.cluster = dynamic.DynamicClient(client.ApiClient())
        self.secrets = self.api("v1", "Secret")

    def api(self, version, kind):
        return self.cluster.resources.get(api_version=version, kind=kind)

    def api_for(self, manifest):
        return self.api(manifest["apiVersion"], manifest["kind"])

    # Releases are Secrets that are found by their labels.
    def record(self, revision, status, manifests):
        release = gzip.compress(json.dumps({"name": "boat", "version": revision, "manifest": manifests}).encode())
        labels = {"name": "boat", "owner": "helm", "status": status, "version": str(revision)}
        body = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": f"sh.helm.release.v1.boat.v{revision}", "labels": labels},
            "type": "helm.sh/release.v1",
            "data": {"release": base64.b64encode(base64.b64encode(release)).decode()},
        }
        try:
            self.secrets.create(body=body, namespace=NAMESPACE)
        except ConflictError:
            self.secrets.replace(body=body, namespace=NAMESPACE)

    def release(self, selector):
        found = self.secrets.get(namespace=NAMESPACE, label_selector=f"name=boat,owner=helm,{selector}").items
        newest = max(found, key=lambda secret: int(secret.metadata.labels.version))
        return json.loads(gzip.decompress(base64.b64decode(base64.b64decode(newest.data.release))))

    def exists(self, manifest):
        try:
            return self.api_for(manifest).get(name=manifest["metadata"]["name"], namespace=NAMESPACE)
        except NotFoundError:
            return None

    def hook(self, name):
        """Runs a hook Job to completion, deleting any previous Job first."""
        jobs = self.api("batch/v1", "Job")
        container = {"name": "c", "image": "coracle.local/samples/cli:latest", "args": ["echo:hook"]}
        job = {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": name, "annotations": {"helm.sh/hook": "pre-install,pre-upgrade"}},
            "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}},
        }
        if old := self.exists(job):
            jobs.delete(name=name, namespace=NAMESPACE, body={"propagationPolicy": "Background"})
            self.until(jobs, name, lambda kind, _: kind == "DELETED", old.metadata.resourceVersion)
        created = jobs.create(body=job, namespace=NAMESPACE)
        done = lambda _, job: any(c.type == "Complete" and c.status == "True" for c in job.status.conditions or [])
        self.until(jobs, name, done, created.metadata.resourceVersion)

    def until(self, api, name, condition, version):
        """Waits for a condition by watching a single object, as Helm does."""
        events = api.watch(namespace=NAMESPACE, field_selector=f"metadata.name={name}", resource_version=version, timeout=60)
        assert any(condition(event["type"], event["object"]) for event in events), f"timed out waiting for {name}"

    def wait(self):
        """--wait: the Deployment's newest ReplicaSet is ready."""
        deployments = self.api("apps/v1", "Deployment")

        def ready(_, deployment):
            status, spec = deployment.status, deployment.spec
            seen = status.observedGeneration == deployment.metadata.generation
            return seen and status.updatedReplicas == status.readyReplicas == status.replicas == spec.replicas

        live = deployments.get(name="boat", namespace=NAMESPACE)
        if not ready(None, live):
            self.until(deployments, "boat", ready, live.metadata.resourceVersion)
        sets = self.api("apps/v1", "ReplicaSet").get(namespace=NAMESPACE, label_selector="app=boat").items
        assert any(s.metadata.ownerReferences[0].uid == live.metadata.uid for s in sets), sets

    def install(self, manifests):
        assert not any(self.exists(manifest) for manifest in manifests), "release objects already exist"
        self.record(1, "pending-install", manifests)
        self.hook("boat-hook")
        for manifest in manifests:
            self.api_for(manifest).create(body=manifest, namespace=NAMESPACE, field_manager="helm")
        self.wait()
        self.record(1, "deployed", manifests)

    def upgrade(self, revision, manifests, update):
        """Updates existing objects, creates new ones and deletes those removed from the chart."""
        last = self.release("status=deployed")
        self.record(revision, "pending-upgrade", manifests)
        self.hook("boat-hook")
        names = lambda all: {(m["kind"], m["metadata"]["name"]): m for m in all}
        before, after = names(last["manifest"]), names(manifests)
        for key, manifest in after.items():
            if self.exists(manifest):
                update(self, before.get(key), manifest)
            else:
                self.api_for(manifest).create(body=manifest, namespace=NAMESPACE, field_manager="helm")
        for key in before.keys() - after.keys():
            removed = before[key]
            self.api_for(removed).delete(name=key[1], namespace=NAMESPACE, body={"propagationPolicy": "Background"})
            assert not self.exists(removed), removed
        self.wait()
        self.record(last["version"], "superseded", last["manifest"])
        self.record(revision, "deployed", manifests)


def merge(helm, before, after):
    """Helm 3: applies the strategic merge patch between two revisions to the live object."""
    patch = {"metadata": {"labels": after["metadata"]["labels"]}}
    if after["kind"] == "ConfigMap":
        removed = {key: None for key in before["data"].keys() - after["data"].keys()}
        patch["data"] = {**after["data"], **removed}
    if after["kind"] == "Deployment":
        container = after["spec"]["template"]["spec"]["containers"][0]
        patch["spec"] = {"template": {"spec": {"$setElementOrder/containers": [{"name": "web"}], "containers": [container]}}}
    api = helm.api_for(after)
    api.patch(body=patch, name="boat", namespace=NAMESPACE, content_type=STRATEGIC, field_manager="helm")


def apply(helm, _, after):
    """Helm 4: server-side apply."""
    helm.api_for(after).server_side_apply(body=after, name="boat", namespace=NAMESPACE, field_manager="helm", force_conflicts=True)


def main():
    config.load_kube_config()
    client.CoreV1Api().create_namespace({"metadata": {"name": NAMESPACE}})
    helm = Helm()
    maps, deployments = helm.api("v1", "ConfigMap"), helm.api("apps/v1", "Deployment")

    def environment():
        container = deployments.get(name="boat", namespace=NAMESPACE).spec.template.spec.containers[0]
        return {variable.name: variable.value for variable in container.env}

    helm.install(chart(1))
    assert helm.release("status=deployed")["version"] == 1

    # A merge preserves a manually added variable.
    manual = {"spec": {"template": {"spec": {"containers": [{"name": "web", "env": [{"name": "MANUAL", "value": "1"}]}]}}}}
    deployments.patch(body=manual, name="boat", namespace=NAMESPACE, content_type=STRATEGIC, field_manager="manual")
    helm.upgrade(2, chart(2, extra=True), merge)
    assert environment() == {"MANUAL": "1", "REVISION": "2"}, environment()

    # Helm 4 takes ownership of Helm 3's fields and deletes objects removed from the chart.
    helm.upgrade(3, chart(3), apply)
    assert environment() == {"MANUAL": "1", "REVISION": "3"}, environment()
    assert helm.release("status=superseded")["version"] == 2
    managers = {(m.manager, m.operation) for m in maps.get(name="boat", namespace=NAMESPACE).metadata.managedFields}
    assert ("helm", "Apply") in managers, managers

    # A rollback is an upgrade to an older release's manifest.
    helm.upgrade(4, helm.release("version=1")["manifest"], apply)
    assert maps.get(name="boat", namespace=NAMESPACE).data.revision == "1"

    # `lookup` in a template: an object, a list, or nothing.
    assert len(maps.get(namespace=NAMESPACE).items) == 2
    assert helm.exists({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "nowhere"}}) is None

    for manifest in helm.release("status=deployed")["manifest"]:
        api = helm.api_for(manifest)
        live = api.get(name="boat", namespace=NAMESPACE)
        api.delete(name="boat", namespace=NAMESPACE, body={"propagationPolicy": "Foreground"})
        if helm.exists(manifest):
            helm.until(api, "boat", lambda kind, _: kind == "DELETED", live.metadata.resourceVersion)
    pods = client.CoreV1Api().list_namespaced_pod(NAMESPACE, label_selector="app=boat").items
    assert all(pod.metadata.deletion_timestamp for pod in pods), "foreground deletion did not delete the pods first"
    helm.secrets.delete(namespace=NAMESPACE, label_selector="owner=helm")
    assert not helm.secrets.get(namespace=NAMESPACE, label_selector="owner=helm").items
    print("ok")


main()
