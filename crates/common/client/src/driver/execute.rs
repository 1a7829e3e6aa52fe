//! Executes a plan's actions against the API, and waits for the informers to observe them.
//!
//! A controller must not plan again from a cache that lacks its own writes, or it would create duplicates.
//! The [`Executor`] records an expectation for each write (the new resourceVersion, or the deleted UID), and
//! [`Executor::wait_until_observed`] waits until the informers satisfy them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_objects::action::{
    Action, OutcomeEvents, Patch, Propagation, ResourceType, Severity, TargetObject, Write, WrittenPart,
};
use futures::future::{BoxFuture, join_all};
use http::{Method, Request};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::metrics::ControllerSeries;
use crate::events::{Recorder, Type};
use crate::informer::{Informer, Object};

/// How long to wait for expectations. After that the watch is assumed broken and the controller continues
/// with its cache (upstream's expectations expire too).
const EXPECTATIONS_TIMEOUT: Duration = Duration::from_secs(60);
/// Poll interval while waiting, since a relist may produce no event.
const EXPECTATIONS_POLL: Duration = Duration::from_secs(1);
/// Maximum concurrent writes in a batch.
const BATCH_WIDTH_MAX: usize = 64;

/// The failed write that ended a plan's execution.
#[derive(Debug, thiserror::Error)]
#[error("failed to {verb} {kind} {name}")]
pub struct Failure {
    /// The API verb.
    pub verb: &'static str,
    /// The object's kind.
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// The API error.
    #[source]
    pub source: Box<kube::Error>,
}

impl Failure {
    /// Whether the plan came from a stale cache (the object changed or was deleted), so that a prompt retry
    /// will do.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        let kube::Error::Api(status) = &*self.source else { return false };
        let names_it = status.details.as_ref().is_some_and(|details| details.name == self.name);
        match status.code {
            404 => names_it && self.verb != "create",
            code => code == 409 && status.reason != "AlreadyExists",
        }
    }

    fn is_already_exists(&self) -> bool {
        matches!(&*self.source, kube::Error::Api(status) if status.reason == "AlreadyExists")
    }

    /// Whether an existing object has no space for the change. That is permanent, and must not block a plan's writes
    /// to other objects, which may belong to other tenants.
    fn is_target_too_large(&self) -> bool {
        self.verb != "create" && matches!(&*self.source, kube::Error::Api(status) if status.code == 413)
    }

    /// The API server's or the transport's error message.
    #[must_use]
    pub fn message(&self) -> String {
        crate::api_message(&self.source)
    }
}

/// The result of executing a plan.
#[derive(Debug, Default)]
pub struct PlanOutcome {
    /// The number of successful writes.
    pub written: usize,
    /// The first failure, if any.
    pub failure: Option<Failure>,
    /// Whether execution reached a create, successful or not.
    pub has_creates: bool,
    /// Whether execution reached a delete, successful or not.
    pub has_deletes: bool,
    /// The time from the start of the reconcile to its last write. Only a [`Driver`](super::Driver) sets it.
    pub duration: Duration,
    /// Whether a failure ended execution early.
    is_aborted: bool,
    /// Whether each write that was attempted has succeeded, in the plan's order.
    pub(super) results: Vec<bool>,
    expectations: Vec<Expectation>,
}

/// A write that the informers have yet to observe.
#[derive(Debug)]
enum Expectation {
    Revision { resource: ResourceType, revision: u64 },
    Deleted { resource: ResourceType, namespace: String, name: String, uid: String },
}

/// The fields needed from a write's response; the rest is skipped.
#[derive(Deserialize)]
struct WriteResponse {
    #[serde(default)]
    kind: String,
    #[serde(default)]
    metadata: ResponseMeta,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResponseMeta {
    #[serde(default)]
    name: String,
    #[serde(default)]
    resource_version: String,
}

/// A type-erased informer, for checking expectations.
trait Observer: Send + Sync {
    fn revision(&self) -> tokio::sync::watch::Receiver<u64>;
    /// Whether an object with this name is stored.
    fn contains(&self, namespace: Option<&str>, name: &str) -> bool;
    /// Whether the object with this uid is stored and not being deleted.
    fn contains_live(&self, namespace: &str, name: &str, uid: &str) -> bool;
}

impl<K: Object> Observer for Informer<K> {
    fn revision(&self) -> tokio::sync::watch::Receiver<u64> {
        Informer::revision(self)
    }

    fn contains(&self, namespace: Option<&str>, name: &str) -> bool {
        self.get(namespace, name).is_some()
    }

    fn contains_live(&self, namespace: &str, name: &str, uid: &str) -> bool {
        self.get(Some(namespace), name).is_some_and(|object| {
            let meta = object.meta();
            meta.uid.as_deref() == Some(uid) && meta.deletion_timestamp.is_none()
        })
    }
}

/// Applies plans. Cheap to clone.
#[derive(Clone)]
pub struct Executor {
    client: kube::Client,
    recorder: Recorder,
    pub(super) metrics: ControllerSeries,
    observers: HashMap<(String, String), Arc<dyn Observer>>,
}

impl Executor {
    /// Sets the clock for event timestamps.
    pub(super) fn set_clock(&mut self, clock: coracle_util::clock::Clock) {
        self.recorder = self.recorder.clone().with_clock(clock);
    }

    /// An executor that tracks no informers: [`Self::wait_until_observed`] returns at once.
    #[must_use]
    pub fn new(client: kube::Client, recorder: Recorder) -> Self {
        Executor { client, recorder, metrics: ControllerSeries::default(), observers: HashMap::new() }
    }

    /// Uses `informer` to observe writes of its kind. It must cover every object that is written.
    pub fn observe_writes_with<K: Object>(&mut self, informer: &Informer<K>) {
        let resource = informer.resource();
        let kind = (resource.group.clone(), resource.kind.clone());
        self.observers.insert(kind, Arc::new(informer.clone()));
    }

    /// Whether the informer of its kind has an object; `None` if there is no such informer.
    pub(super) fn is_cached(&self, target: &TargetObject) -> Option<bool> {
        Some(self.observer(&target.resource)?.contains(target.namespace.as_deref(), &target.name))
    }

    fn observer(&self, resource: &ResourceType) -> Option<&Arc<dyn Observer>> {
        self.observers.get(&(resource.group.to_string(), resource.kind.to_string()))
    }

    /// Carries out `actions` in order, up to the first failure.
    pub fn apply(&self, actions: Vec<Action>) -> BoxFuture<'_, PlanOutcome> {
        Box::pin(self.apply_inner(actions))
    }

    async fn apply_inner(&self, actions: Vec<Action>) -> PlanOutcome {
        let mut outcome = PlanOutcome::default();
        for action in actions {
            match action {
                Action::Event { regarding, severity, reason, message } => {
                    self.recorder.event(&regarding, event_type(severity), reason, &message);
                }
                Action::Write(write) => {
                    outcome.record_verb(&write);
                    let result = self.write(write).await;
                    outcome.record(result);
                }
                Action::Batch(writes) => self.slow_start_batch(writes, &mut outcome).await,
            }
            if outcome.is_aborted {
                break;
            }
        }
        outcome
    }

    /// Slow start: one write, then two concurrently, then four …, so that a rejection costs few requests.
    async fn slow_start_batch(&self, mut writes: Vec<Write>, outcome: &mut PlanOutcome) {
        let mut width = 1;
        while !writes.is_empty() && !outcome.is_aborted {
            let rest = writes.split_off(width.min(writes.len()));
            writes.iter().for_each(|write| outcome.record_verb(write));
            for result in join_all(writes.into_iter().map(|write| self.write(write))).await {
                outcome.record(result);
            }
            writes = rest;
            width = (width * 2).min(BATCH_WIDTH_MAX);
        }
    }

    async fn write(&self, mut write: Write) -> Result<Option<Expectation>, Failure> {
        let events = match &mut write {
            Write::Create { outcome_events, .. } | Write::Delete { outcome_events, .. } => {
                outcome_events.take()
            }
            _ => None,
        };
        let request = request(&write);
        // Only its name is needed from here on, and the value of a CustomResourceDefinition takes a megabyte.
        if let Write::Create { object: Value::Object(object), .. } = &mut write {
            object.retain(|key, _| key == "metadata");
        }
        let failure = |source: kube::Error| Failure {
            verb: write.verb(),
            kind: write.resource().kind.to_string(),
            name: write.name().to_owned(),
            source: Box::new(source),
        };
        let result = match request {
            Ok(request) => self.client.request::<WriteResponse>(request).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => {
                self.metrics.writes.inc();
                let name = if response.metadata.name.is_empty() || response.kind == "Status" {
                    write.name()
                } else {
                    response.metadata.name.as_str()
                };
                self.record_event(events.as_deref(), None, name);
                Ok(expectation_for(&write, &response))
            }
            Err(error) if is_ignorable(&write, &error) => Ok(None),
            Err(error) => {
                let failure = failure(error);
                // The cache is stale, or a terminating object still has the name. Kubernetes' controllers only retry.
                if !failure.is_already_exists() {
                    self.record_event(events.as_deref(), Some(&failure.message()), &failure.name);
                }
                Err(failure)
            }
        }
    }

    fn record_event(&self, events: Option<&OutcomeEvents>, error: Option<&str>, name: &str) {
        let Some(events) = events else { return };
        let (kind, (reason, text), rest) = match error {
            None => (Type::Normal, events.succeeded, name),
            Some(error) => (Type::Warning, events.failed, error),
        };
        self.recorder.event(&events.regarding, kind, reason, &format!("{text}{rest}"));
    }

    /// Waits until the tracked informers have observed every write of `outcome`. Returns `false` after a timeout.
    pub async fn wait_until_observed(&self, outcome: &PlanOutcome) -> bool {
        let deadline = Instant::now() + EXPECTATIONS_TIMEOUT;
        for expectation in &outcome.expectations {
            let resource = match expectation {
                Expectation::Revision { resource, .. } | Expectation::Deleted { resource, .. } => resource,
            };
            let Some(observer) = self.observer(resource) else { continue };
            if tokio::time::timeout_at(deadline, wait_satisfied(&**observer, expectation)).await.is_err() {
                tracing::warn!(kind = %resource.kind, "timed out waiting for the informer cache to observe a write");
                return false;
            }
        }
        true
    }
}

impl PlanOutcome {
    fn record_verb(&mut self, write: &Write) {
        self.has_creates |= matches!(write, Write::Create { .. });
        self.has_deletes |= matches!(write, Write::Delete { .. });
    }

    fn record(&mut self, result: Result<Option<Expectation>, Failure>) {
        self.results.push(result.is_ok());
        match result {
            Ok(expectation) => {
                self.written += 1;
                self.expectations.extend(expectation);
            }
            // Only the first failure of a batch is reported.
            Err(failure) => {
                self.is_aborted |= !failure.is_target_too_large();
                self.failure.get_or_insert(failure);
            }
        }
    }
}

async fn wait_satisfied(observer: &dyn Observer, expectation: &Expectation) {
    let mut revision = observer.revision();
    loop {
        let observed = *revision.borrow_and_update();
        let done = match expectation {
            Expectation::Revision { revision, .. } => observed >= *revision,
            Expectation::Deleted { namespace, name, uid, .. } => {
                !observer.contains_live(namespace, name, uid)
            }
        };
        if done {
            return;
        }
        if let Ok(Err(_)) = tokio::time::timeout(EXPECTATIONS_POLL, revision.changed()).await {
            return;
        }
    }
}

fn expectation_for(write: &Write, response: &WriteResponse) -> Option<Expectation> {
    match write {
        Write::Delete { target, uid, .. } => Some(Expectation::Deleted {
            resource: target.resource.clone(),
            namespace: target.namespace.clone().unwrap_or_default(),
            name: target.name.clone(),
            uid: uid.clone()?,
        }),
        Write::Evict { .. } | Write::Unencodable { .. } => None,
        Write::Create { .. } | Write::Update { .. } | Write::Patch { .. } => {
            let revision = response.metadata.resource_version.parse().ok()?;
            Some(Expectation::Revision { resource: write.resource().clone(), revision })
        }
    }
}

/// Whether an error leaves nothing to do: the object to delete was already deleted or replaced, or the
/// namespace to create in is terminating.
fn is_ignorable(write: &Write, error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    match write {
        Write::Delete { resource_version, .. } => {
            status.code == 404 || (status.code == 409 && resource_version.is_none())
        }
        Write::Evict { .. } => status.code == 404,
        Write::Create { .. } => {
            let mut causes = status.details.iter().flat_map(|details| &details.causes);
            causes.any(|cause| cause.reason == "NamespaceTerminating")
        }
        Write::Update { .. } | Write::Patch { .. } | Write::Unencodable { .. } => false,
    }
}

fn event_type(severity: Severity) -> Type {
    match severity {
        Severity::Normal => Type::Normal,
        Severity::Warning => Type::Warning,
    }
}

/// The HTTP request of a write.
fn request(write: &Write) -> kube::Result<Request<Vec<u8>>> {
    const JSON: &str = "application/json";
    match write {
        Write::Create { resource, namespace, object, .. } => {
            let path = path(resource, namespace.as_deref(), None, None);
            build(Method::POST, &path, JSON, object)
        }
        Write::Update { target, part, object } => {
            build(Method::PUT, &target_path(target, part.subresource()), JSON, object)
        }
        Write::Patch { target, part, patch } => {
            let mut path = target_path(target, part.subresource());
            let (content_type, body) = match patch {
                Patch::Json(body) => ("application/json-patch+json", body),
                Patch::Merge(body) => ("application/merge-patch+json", body),
                Patch::Strategic(body) => ("application/strategic-merge-patch+json", body),
                Patch::Apply { manager, object } => {
                    path.push_str(&format!("?fieldManager={manager}&force=true"));
                    ("application/apply-patch+yaml", object)
                }
            };
            build(Method::PATCH, &path, content_type, body)
        }
        Write::Delete { target, uid, resource_version, propagation, grace_s, .. } => {
            let body = delete_options(uid.as_deref(), resource_version.as_deref(), *propagation, *grace_s);
            build(Method::DELETE, &target_path(target, WrittenPart::Main.subresource()), JSON, &body)
        }
        Write::Unencodable { cause, .. } => Err(kube::Error::SerdeError(serde::ser::Error::custom(cause))),
        Write::Evict { target, uid } => {
            let body = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": { "name": target.name, "namespace": target.namespace },
                "deleteOptions": delete_options(uid.as_deref(), None, None, None),
            });
            build(Method::POST, &target_path(target, Some("eviction")), JSON, &body)
        }
    }
}

fn delete_options(
    uid: Option<&str>,
    resource_version: Option<&str>,
    propagation: Option<Propagation>,
    grace_s: Option<u32>,
) -> Value {
    let mut options = json!({ "apiVersion": "v1", "kind": "DeleteOptions" });
    let mut preconditions = json!({});
    if let Some(uid) = uid {
        preconditions["uid"] = uid.into();
    }
    if let Some(version) = resource_version {
        preconditions["resourceVersion"] = version.into();
    }
    if uid.is_some() || resource_version.is_some() {
        options["preconditions"] = preconditions;
    }
    if let Some(propagation) = propagation {
        options["propagationPolicy"] = match propagation {
            Propagation::Background => "Background",
            Propagation::Foreground => "Foreground",
            Propagation::Orphan => "Orphan",
        }
        .into();
    }
    if let Some(grace) = grace_s {
        options["gracePeriodSeconds"] = grace.into();
    }
    options
}

fn build(method: Method, path: &str, content_type: &str, body: &Value) -> kube::Result<Request<Vec<u8>>> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::CONTENT_TYPE, content_type)
        .header(http::header::ACCEPT, "application/json")
        .body(body.to_string().into_bytes())
        .map_err(kube::Error::HttpError)
}

fn target_path(target: &TargetObject, subresource: Option<&str>) -> String {
    path(&target.resource, target.namespace.as_deref(), Some(&target.name), subresource)
}

/// The path of a collection, an object or a subresource.
#[must_use]
pub fn path(
    resource: &ResourceType,
    namespace: Option<&str>,
    name: Option<&str>,
    subresource: Option<&str>,
) -> String {
    let mut path = if resource.group.is_empty() {
        format!("/api/{}", resource.version)
    } else {
        format!("/apis/{}/{}", resource.group, resource.version)
    };
    if let Some(namespace) = namespace.filter(|namespace| !namespace.is_empty()) {
        path.push_str("/namespaces/");
        escape(namespace, &mut path);
    }
    path.push('/');
    path.push_str(&resource.plural);
    for segment in [name, subresource].into_iter().flatten() {
        path.push('/');
        escape(segment, &mut path);
    }
    path
}

/// Appends a path segment with everything but RFC 3986's unreserved characters and `:` escaped.
fn escape(segment: &str, into: &mut String) {
    for byte in segment.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b':') {
            into.push(char::from(byte));
        } else {
            into.push_str(&format!("%{byte:02X}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{Node, Pod};

    use super::*;

    #[test]
    fn paths_follow_group_scope_and_subresource() {
        let pods = ResourceType::of::<Pod>();
        assert_eq!(path(&pods, Some("ns"), None, None), "/api/v1/namespaces/ns/pods");
        let status = path(&pods, Some("ns"), Some("a"), Some("status"));
        assert_eq!(status, "/api/v1/namespaces/ns/pods/a/status");
        assert_eq!(path(&ResourceType::of::<Node>(), None, Some("a b/c"), None), "/api/v1/nodes/a%20b%2Fc");
    }

    #[test]
    fn apply_sets_field_manager() {
        let mut node = Node::default();
        node.metadata.name = Some("n".into());
        let request = request(&Write::apply_status(&node, "m", json!({"phase": "x"}))).unwrap();
        assert_eq!(request.uri(), "/api/v1/nodes/n/status?fieldManager=m&force=true");
        assert_eq!(request.headers()[http::header::CONTENT_TYPE], "application/apply-patch+yaml");
    }

    #[test]
    fn deletions_carry_their_preconditions() {
        let options = delete_options(Some("u"), None, Some(Propagation::Background), Some(0));
        assert_eq!(
            options,
            json!({
                "apiVersion": "v1", "kind": "DeleteOptions",
                "preconditions": { "uid": "u" },
                "propagationPolicy": "Background", "gracePeriodSeconds": 0,
            })
        );
    }

    #[test]
    fn a_full_object_does_not_abort_the_plan() {
        for (verb, code, is_aborted) in [("patch", 413, false), ("create", 413, true), ("patch", 500, true)] {
            let source =
                Box::new(kube::Error::Api(Box::new(kube::core::Status { code, ..Default::default() })));
            let mut outcome = PlanOutcome::default();
            outcome.record(Err(Failure { verb, kind: "Pod".to_owned(), name: "p".to_owned(), source }));
            assert_eq!((outcome.is_aborted, outcome.failure.is_some()), (is_aborted, true), "{verb} {code}");
        }
    }
}
