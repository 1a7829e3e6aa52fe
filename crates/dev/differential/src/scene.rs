//! The objects of one case in a cluster with controllers: a namespace, fake Nodes, and a watched copy of both.
//!
//! Cases run concurrently, so each has its own Nodes. `CASE` in an object stands for the name of the namespace, which
//! is also the value of the label `case` on the Nodes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use futures::StreamExt as _;
use futures::stream::LocalBoxStream;
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::cluster::{Cluster, JSON, MERGE_PATCH, Response};

/// A Node without a heartbeat for 50 seconds is not ready.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// How many times the duration of one write a controller gets to react, after a silence.
const WRITES_PER_REACTION: u32 = 4;
/// The longest that this extends a silence. A case that is observed too early differs, and runs again.
const REACTION_MAX: Duration = Duration::from_secs(2);

/// Each kind, and its collection. `*` stands for the namespace.
const COLLECTIONS: [(&str, &str); 20] = [
    ("ConfigMap", "/api/v1/*/configmaps"),
    ("ControllerRevision", "/apis/apps/v1/*/controllerrevisions"),
    ("CronJob", "/apis/batch/v1/*/cronjobs"),
    ("DaemonSet", "/apis/apps/v1/*/daemonsets"),
    ("Deployment", "/apis/apps/v1/*/deployments"),
    ("EndpointSlice", "/apis/discovery.k8s.io/v1/*/endpointslices"),
    ("Endpoints", "/api/v1/*/endpoints"),
    ("Event", "/api/v1/*/events"),
    ("Job", "/apis/batch/v1/*/jobs"),
    ("Node", "/api/v1/nodes"),
    ("PersistentVolume", "/api/v1/persistentvolumes"),
    ("PersistentVolumeClaim", "/api/v1/*/persistentvolumeclaims"),
    ("Pod", "/api/v1/*/pods"),
    ("PodDisruptionBudget", "/apis/policy/v1/*/poddisruptionbudgets"),
    ("ReplicaSet", "/apis/apps/v1/*/replicasets"),
    ("ReplicationController", "/api/v1/*/replicationcontrollers"),
    ("ResourceQuota", "/api/v1/*/resourcequotas"),
    ("Secret", "/api/v1/*/secrets"),
    ("Service", "/api/v1/*/services"),
    ("StatefulSet", "/apis/apps/v1/*/statefulsets"),
];

pub struct Scene<'a> {
    pub cluster: &'a Cluster,
    pub namespace: String,
    /// The watched objects, by kind and name. The only Events are warnings.
    objects: BTreeMap<(String, String), Value>,
    changes: LocalBoxStream<'static, Result<Value>>,
    nodes: Vec<String>,
    heartbeat_at: Instant,
}

impl<'a> Scene<'a> {
    /// Creates a namespace, and watches `kinds` in it.
    pub async fn new(cluster: &'a Cluster, kinds: &[impl AsRef<str>]) -> Result<Self> {
        let namespace = cluster.unique_name();
        cluster.create_namespace(&namespace).await?;

        let mut paths = Vec::new();
        for kind in kinds {
            let selector = if kind.as_ref() == "Event" { "&fieldSelector=type%3DWarning" } else { "" };
            paths.push(format!("{}?resourceVersion=0{selector}", collection(kind.as_ref(), &namespace)?));
        }
        Ok(Self {
            cluster,
            namespace,
            objects: BTreeMap::new(),
            changes: cluster.watch(&paths).await?,
            nodes: Vec::new(),
            heartbeat_at: Instant::now(),
        })
    }

    /// Creates the ready Node `CASE-name`, with `additions` merged into it.
    pub async fn add_node(&mut self, name: &str, additions: &Value) -> Result<()> {
        let name = format!("{}-{name}", self.namespace);
        let resources = json!({"cpu": "64", "memory": "64Gi", "pods": "110"});
        let mut node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "case": "CASE"}},
            "spec": {"taints": []},
            "status": {"capacity": resources, "allocatable": resources, "conditions": [ready_condition()]},
        });
        merge(&mut node, additions);
        let case = std::mem::replace(&mut node["metadata"]["labels"]["case"], "none".into());
        self.send(Method::POST, "Node", "", JSON, &node).await?.success()?;

        // Admission adds a taint. One write removes it and lets the pods of the case select the Node.
        let patch = json!({"metadata": {"labels": {"case": case}}, "spec": node["spec"]});
        self.send(Method::PATCH, "Node", &name, MERGE_PATCH, &patch).await?.success()?;
        self.nodes.push(name);
        Ok(())
    }

    /// Sends a request for the collection of `kind`, followed by `name` and any subresource or query in it.
    pub async fn send(
        &self,
        method: Method,
        kind: &str,
        name: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<Response> {
        let separator = if name.is_empty() || name.starts_with('?') { "" } else { "/" };
        let name = name.replace("CASE", &self.namespace);
        let path = format!("{}{separator}{name}", collection(kind, &self.namespace)?);
        let body = serde_json::from_str(&body.to_string().replace("CASE", &self.namespace))?;
        self.cluster.send(method, &path, content_type, &body).await
    }

    /// Creates an object that has a `kind`.
    pub async fn create(&self, object: &Value) -> Result<Response> {
        self.send(Method::POST, text(&object["kind"]), "", JSON, object).await
    }

    /// Waits for a watched object to change, and returns its last state. Returns `None` after `timeout`.
    pub async fn next_change(&mut self, timeout: Duration) -> Result<Option<Value>> {
        self.send_heartbeats().await?;
        let Ok(change) = tokio::time::timeout(timeout, self.changes.next()).await else {
            return Ok(None);
        };
        let mut change = change.context("the watch closed")??;

        let object = change["object"].take();
        let key = (text(&object["kind"]).to_owned(), name_of(&object).to_owned());
        if change["type"] == "DELETED" {
            self.objects.remove(&key);
        } else {
            self.objects.insert(key, object.clone());
        }
        Ok(Some(object))
    }

    /// Like [`Self::next_change`], for callers that infer from `None` that the controllers have finished.
    ///
    /// A cluster on a busy machine can be silent because it is stalled. After `quiet`, this therefore waits for a write
    /// to complete, and then for longer the slower that write was.
    pub async fn next_change_unless_settled(&mut self, quiet: Duration) -> Result<Option<Value>> {
        if let Some(object) = self.next_change(quiet).await? {
            return Ok(Some(object));
        }

        let path = format!("/api/v1/namespaces/{}", self.namespace);
        let patch = json!({"metadata": {"annotations": {"probed-at": Timestamp::now().to_string()}}});
        let started_at = Instant::now();
        let response = self.cluster.send(Method::PATCH, &path, MERGE_PATCH, &patch).await?;
        response.success().context("failed to annotate the namespace")?;

        let reaction = WRITES_PER_REACTION * started_at.elapsed();
        self.next_change(reaction.min(REACTION_MAX)).await
    }

    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        self.objects.values()
    }

    pub fn list<'s>(&'s self, kind: &'s str) -> impl Iterator<Item = &'s Value> {
        self.objects().filter(move |object| object["kind"] == kind)
    }

    pub fn get(&self, kind: &str, name: &str) -> Option<&Value> {
        self.objects.get(&(kind.to_owned(), name.to_owned()))
    }

    /// Deletes the objects of `kinds` in that order, and then the Nodes, so that controllers have no more work.
    ///
    /// The namespace stays, because deleting it takes more requests than most cases.
    pub async fn clear(self, kinds: &[impl AsRef<str>]) -> Result<()> {
        let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
        for kind in kinds {
            self.send(Method::DELETE, kind.as_ref(), "", JSON, &options).await?;
        }
        for node in &self.nodes {
            self.cluster.delete(&format!("/api/v1/nodes/{node}")).await?;
        }
        Ok(())
    }

    async fn send_heartbeats(&mut self) -> Result<()> {
        if self.heartbeat_at.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(());
        }
        self.heartbeat_at = Instant::now();
        let patch = json!({"status": {"conditions": [ready_condition()]}});
        for node in &self.nodes {
            self.send(Method::PATCH, "Node", &format!("{node}/status"), MERGE_PATCH, &patch).await?;
        }
        Ok(())
    }
}

/// Merges objects, appends to arrays, and replaces other values.
pub fn merge(target: &mut Value, additions: &Value) {
    match (target, additions) {
        (Value::Object(fields), Value::Object(added)) => {
            for (name, value) in added {
                merge(fields.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(items), Value::Array(added)) => items.extend(added.iter().cloned()),
        (target, _) => *target = additions.clone(),
    }
}

/// Returns a string, which is empty for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of an array, and none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).iter().find(|condition| condition["type"] == kind)
}

/// Formats a time as the API does.
pub fn format_time(time: Timestamp) -> String {
    format!("{time:.0}")
}

fn ready_condition() -> Value {
    json!({"type": "Ready", "status": "True", "lastHeartbeatTime": format_time(Timestamp::now())})
}

fn collection(kind: &str, namespace: &str) -> Result<String> {
    let Some((_, path)) = COLLECTIONS.iter().find(|(known, _)| *known == kind) else {
        bail!("unknown kind {kind:?}");
    };
    Ok(path.replace('*', &format!("namespaces/{namespace}")))
}
