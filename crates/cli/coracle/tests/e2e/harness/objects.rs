//! Creates objects in a [`Cluster`] through the API, and waits for them.

use anyhow::{Context as _, Result, ensure};
use coracle_client::manifest::{self, Document};
use coracle_testkit::{eventually, pod_is_ready};
use http::Request;
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{ListParams, PostParams};
use serde_json::{Value, json};

use super::{Cluster, get_ok, ready_condition, send_json};

impl Cluster {
    /// Applies a manifest of one or more documents. Those without a namespace get the test's.
    pub(crate) async fn apply(&self, manifest: &str) -> Result<()> {
        let client = self.client();
        for document in documents(manifest)? {
            manifest::apply(&client, &document).await?;
        }
        Ok(())
    }

    /// Like [`Cluster::apply`], but repeats each document until it is accepted, as after the start of a server.
    pub(crate) async fn apply_eventually(&self, manifest: &str) -> Result<()> {
        let client = self.client();
        for document in documents(manifest)? {
            let apply = || async { Ok(manifest::apply(&client, &document).await?) };
            eventually("the object to be created", apply).await?;
        }
        Ok(())
    }

    /// Creates a pod in the test's namespace.
    pub(crate) async fn create_pod(&self, pod: Value) -> Result<()> {
        let pods = Api::<Pod>::default_namespaced(self.client());
        pods.create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
        Ok(())
    }

    /// Waits until a pod is Ready, and returns it.
    pub(crate) async fn ready_pod(&self, namespace: &str, name: &str) -> Result<Pod> {
        let pods: Api<Pod> = Api::namespaced(self.client(), namespace);
        eventually(&format!("pod {namespace}/{name} to be Ready"), || async {
            let pod = pods.get(name).await?;
            ensure!(pod_is_ready(&pod), "status is {}", json!(pod.status));
            Ok(pod)
        })
        .await
    }

    /// Waits until the object at `path` satisfies `condition`, and returns it.
    pub(crate) async fn until_object(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let client = self.client();
        eventually(path, || async {
            let object: Value = client.request(Request::get(path).body(Vec::new())?).await?;
            ensure!(condition(&object), "{object}");
            Ok(object)
        })
        .await
    }

    /// Waits until the Node or pod at `path` is Ready.
    pub(crate) async fn ready(&self, path: &str) -> Result<Value> {
        self.until_object(path, |object| ready_condition(object)["status"] == "True").await
    }

    /// Waits until a node has reported Ready at or after `since`, to the second.
    pub(crate) async fn ready_since(&self, node: &str, since: Timestamp) -> Result<Value> {
        self.until_object(&format!("/api/v1/nodes/{node}"), |node| {
            let ready = ready_condition(node);
            let heartbeat =
                ready["lastHeartbeatTime"].as_str().map(|time| time.parse::<Timestamp>().unwrap());
            ready["status"] == "True" && heartbeat.is_some_and(|time| time.as_second() >= since.as_second())
        })
        .await
    }

    /// Waits for an event about an object, such as `FailedMount` of a pod, and returns its message. In the shared
    /// cluster, the object must be in the test's namespace.
    pub(crate) async fn event(&self, name: &str, reason: &str) -> Result<String> {
        let events: Api<Event> = match self.tenancy {
            Some(_) => Api::default_namespaced(self.client()),
            None => Api::all(self.client()),
        };
        let selection = ListParams::default().fields(&format!("involvedObject.name={name},reason={reason}"));
        eventually(&format!("{reason} of {name}"), || async {
            let found = events.list(&selection).await?.items;
            found.into_iter().next().and_then(|event| event.message).context("not reported yet")
        })
        .await
    }

    /// The node port of a Service's first port.
    pub(crate) async fn node_port(&self, namespace: &str, name: &str) -> Result<u16> {
        let service = Api::<Service>::namespaced(self.client(), namespace).get(name).await?;
        let port = service.spec.and_then(|spec| spec.ports?.first()?.node_port);
        Ok(u16::try_from(port.context("the Service has no node port")?)?)
    }

    /// Removes the taint of a device, so that pods need no toleration.
    pub(crate) async fn untaint(&self, device: &str) -> Result<()> {
        let path = format!("/api/v1/nodes/{device}");
        self.ready(&path).await?;
        let (code, body) =
            send_json(&self.client(), "PATCH", &path, &json!({"spec": {"taints": null}})).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    }

    /// Runs the hello sample behind a node port, and returns the address of that port on the machine `agent`.
    pub(crate) async fn serve_hello(&self, agent: &str, namespace: &str) -> Result<String> {
        let manifest = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{namespace: {namespace}, name: web, labels: {{app: web}}}},
  spec: {{containers: [{{name: c, image: coracle.local/samples/hello}}]}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{namespace: {namespace}, name: web}},
  spec: {{type: NodePort, selector: {{app: web}}, ports: [{{port: 8080}}]}}}}"
        );
        self.apply_eventually(&manifest).await?;

        let address = format!("{}:{}", self.ip(agent), self.node_port(namespace, "web").await?);
        eventually("a response", || get_ok(&address)).await?;
        Ok(address)
    }
}

fn documents(manifest: &str) -> Result<Vec<Document>> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, manifest)?;
    Ok(manifest::read(file.path())?)
}
