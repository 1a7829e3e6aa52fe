//! Creates and observes a tenant's objects.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use serde_json::{Value, json};

use crate::harness::{get_ok, send_json};
use crate::hostile_images::inputs::Tenant;

/// A pod with one small container and an emptyDir at `/data`. `container` replaces fields of the container.
pub(super) fn pod(name: &str, image: &str, container: &Value) -> Value {
    let mut pod = json!({
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "data", "emptyDir": {}}],
            "containers": [{
                "name": "c",
                "image": image,
                "resources": {"limits": {"memory": "32Mi"}},
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
        },
    });
    for (field, value) in container.as_object().into_iter().flatten() {
        pod["spec"]["containers"][0][field] = value.clone();
    }
    pod
}

impl Tenant {
    /// The path of a core resource of the namespace, or of one of its objects.
    pub(super) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Creates an object, and returns it as stored.
    pub(super) async fn post(&self, resource: &str, object: &Value) -> Result<Value> {
        // A new namespace accepts pods only once it has a ServiceAccount.
        eventually(&format!("the creation of {object}"), || async {
            let (code, body) = send_json(&self.client, "POST", &self.path(resource), object).await?;
            ensure!(code == 201, "{code}: {body}");
            Ok(serde_json::from_str(&body)?)
        })
        .await
    }

    /// Waits until the response for `resource` contains `expected`, and returns it.
    pub(super) async fn wait_for(&self, resource: &str, expected: &str) -> Result<String> {
        eventually(&format!("{expected:?} in {resource}"), || async {
            let (_, body) = send_json(&self.client, "GET", &self.path(resource), &Value::Null).await?;
            ensure!(body.contains(expected), "{body}");
            Ok(body)
        })
        .await
    }

    /// Runs the hello sample in the pod `web`, and returns the address of its node port.
    pub(super) async fn serve_hello(&self, node_ip: &str) -> Result<String> {
        self.serve("web", "coracle.local/samples/hello", 8080, node_ip).await
    }

    /// Runs a server, and returns the address of its node port once it responds.
    pub(super) async fn serve(&self, name: &str, image: &str, port: u16, node_ip: &str) -> Result<String> {
        self.post("pods", &pod(name, image, &Value::Null)).await?;
        let spec = json!({"type": "NodePort", "selector": {"app": name}, "ports": [{"port": port}]});
        let service = self.post("services", &json!({"metadata": {"name": name}, "spec": spec})).await?;
        let address = format!("{node_ip}:{}", service["spec"]["ports"][0]["nodePort"]);
        eventually("the server to respond", || get_ok(&address)).await?;
        Ok(address)
    }

    /// Deletes the namespace, and waits until it no longer exists.
    pub(super) async fn delete_namespace(&self) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}", self.namespace);
        let (code, body) = send_json(&self.client, "DELETE", &path, &Value::Null).await?;
        ensure!(code == 200, "{code}: {body}");
        eventually("the namespace to be deleted", || async {
            let (code, body) = send_json(&self.client, "GET", &path, &Value::Null).await?;
            ensure!(code == 404, "{body}");
            Ok(())
        })
        .await
    }
}
