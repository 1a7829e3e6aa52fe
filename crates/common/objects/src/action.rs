//! A controller's decision as data: the types that every controller's `plan` returns.
//!
//! A [`Plan`] leaves execution no meaningful choices: actions run in order, the first failure ends the plan,
//! and each write carries the preconditions (resourceVersion, uid) under which it was decided, so a plan
//! based on stale state is rejected by the API instead of doing harm.

use std::borrow::Cow;

use coracle_json::ToJson;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::{Value, json};

use crate::reason::Reason;

/// The result of a reconcile: the actions to run, when to requeue, and the reasons.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// What to do, in order.
    pub actions: Vec<Action>,
    /// When to plan again even if nothing changes.
    pub requeue_at: Option<Timestamp>,
    /// Why it acts or waits, for logs and tests.
    pub report: Vec<Reason>,
    /// The first condition that the plan waits for. A prolonged wait is reported as an Event.
    pub wait: Option<Box<Wait>>,
}

/// Why a controller makes no progress with an object.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// The object that makes no progress.
    pub regarding: ObjectReference,
    /// What it waits for.
    pub reason: Reason,
}

impl Plan {
    /// Adds a write.
    pub fn write(&mut self, write: Write) {
        self.actions.push(Action::Write(write));
    }

    /// Adds an event about an object.
    pub fn event(
        &mut self,
        regarding: ObjectReference,
        severity: Severity,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        let message = message.into();
        self.actions.push(Action::Event { regarding, severity, reason, message });
    }

    /// Requests another reconcile no later than `at`.
    pub fn requeue(&mut self, at: Timestamp) {
        self.requeue_at = Some(self.requeue_at.map_or(at, |already| already.min(at)));
    }

    /// Adds a reason to the report.
    pub fn add_reason(&mut self, reason: Reason) {
        self.report.push(reason);
    }

    /// Adds a reason for which `regarding` makes no progress.
    pub fn add_wait(&mut self, regarding: ObjectReference, reason: Reason) {
        self.wait.get_or_insert_with(|| Box::new(Wait { regarding, reason: reason.clone() }));
        self.add_reason(reason);
    }

    /// Every write, those of batches included, in order.
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.actions.iter().flat_map(|action| match action {
            Action::Write(write) => std::slice::from_ref(write),
            Action::Batch(writes) => writes.as_slice(),
            Action::Event { .. } => &[],
        })
    }

    /// Like [`Self::writes`], to change them.
    pub fn writes_mut(&mut self) -> impl Iterator<Item = &mut Write> {
        self.actions.iter_mut().flat_map(|action| match action {
            Action::Write(write) => std::slice::from_mut(write),
            Action::Batch(writes) => writes.as_mut_slice(),
            Action::Event { .. } => &mut [],
        })
    }
}

/// One step of a plan.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// One write.
    Write(Write),
    /// Similar writes, run in slow-start batches of 1, 2, 4, … The first failure ends them, so an exhausted
    /// quota rejects only a few requests.
    Batch(Vec<Write>),
    /// Records an Event.
    Event {
        /// The object that the event is about.
        regarding: ObjectReference,
        /// `Normal` or `Warning`.
        severity: Severity,
        /// A machine-readable reason in CamelCase.
        reason: &'static str,
        /// A human-readable message.
        message: String,
    },
}

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Expected.
    Normal,
    /// May need attention.
    Warning,
}

/// An API request that changes one object.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// Create `object`, which has a name or a generateName. The driver derives a name from the latter.
    Create {
        /// Its resource type.
        resource: ResourceType,
        /// Its namespace.
        namespace: Option<String>,
        /// The whole object.
        object: Value,
        /// Events to record on success or failure.
        outcome_events: Option<Box<OutcomeEvents>>,
    },
    /// Replace an object by `object`, whose metadata holds the resourceVersion it was decided on.
    Update {
        /// The object to replace.
        target: TargetObject,
        /// The main resource or a subresource.
        part: WrittenPart,
        /// The new value.
        object: Value,
    },
    /// Change some fields. Preconditions, if any, are in the patch.
    Patch {
        /// The object to patch.
        target: TargetObject,
        /// The main resource or a subresource.
        part: WrittenPart,
        /// The patch and its type.
        patch: Patch,
    },
    /// Delete an object if the preconditions hold.
    Delete {
        /// The object to delete.
        target: TargetObject,
        /// The uid it must have.
        uid: Option<String>,
        /// The resourceVersion it must have.
        resource_version: Option<String>,
        /// The propagation policy for its dependents.
        propagation: Option<Propagation>,
        /// Overrides the object's grace period, in seconds.
        grace_s: Option<u32>,
        /// Events to record on success or failure.
        outcome_events: Option<Box<OutcomeEvents>>,
    },
    /// Evict a pod, subject to disruption budgets.
    Evict {
        /// The pod.
        target: TargetObject,
        /// The uid it must have.
        uid: Option<String>,
    },
    /// A write whose object could not be encoded. It fails without a request, which ends the plan.
    Unencodable {
        /// The object.
        target: TargetObject,
        /// The encoding error.
        cause: String,
    },
}

/// A resource type of the API: its group, version and plural, with the kind of its objects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ResourceType {
    /// Empty for the core group.
    pub group: Cow<'static, str>,
    /// Such as `v1`.
    pub version: Cow<'static, str>,
    /// Such as `Pod`.
    pub kind: Cow<'static, str>,
    /// Such as `pods`.
    pub plural: Cow<'static, str>,
}

impl ResourceType {
    /// The resource type of a typed object.
    #[must_use]
    pub fn of<K: k8s_openapi::Resource>() -> Self {
        ResourceType {
            group: Cow::Borrowed(K::GROUP),
            version: Cow::Borrowed(K::VERSION),
            kind: Cow::Borrowed(K::KIND),
            plural: Cow::Borrowed(K::URL_PATH_SEGMENT),
        }
    }

    /// `group/version`, or only the version in the core group.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }
}

/// Identifies one API object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TargetObject {
    /// Its resource type.
    pub resource: ResourceType,
    /// Its namespace.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl TargetObject {
    /// Returns the target that identifies a typed object.
    pub fn of<K: TypedObject>(object: &K) -> Self {
        let meta = object.metadata();
        TargetObject {
            resource: ResourceType::of::<K>(),
            namespace: meta.namespace.clone(),
            name: meta.name.clone().unwrap_or_default(),
        }
    }
}

/// The main resource or subresource that a write targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrittenPart {
    /// The object.
    Main,
    /// Its `status` subresource.
    Status,
    /// A namespace's `finalize` subresource.
    Finalize,
    /// The `approval` subresource of a CertificateSigningRequest.
    Approval,
    /// The `scale` subresource of a workload.
    Scale,
}

impl WrittenPart {
    /// The path segment of the subresource.
    #[must_use]
    pub fn subresource(self) -> Option<&'static str> {
        match self {
            WrittenPart::Main => None,
            WrittenPart::Status => Some("status"),
            WrittenPart::Finalize => Some("finalize"),
            WrittenPart::Approval => Some("approval"),
            WrittenPart::Scale => Some("scale"),
        }
    }
}

/// A patch and its type.
#[derive(Clone, Debug, PartialEq)]
pub enum Patch {
    /// RFC 6902.
    Json(Value),
    /// RFC 7396.
    Merge(Value),
    /// Kubernetes' strategic merge.
    Strategic(Value),
    /// Server-side apply, forcing conflicts with other field managers.
    Apply {
        /// The field manager.
        manager: &'static str,
        /// The apply configuration.
        object: Value,
    },
}

/// What a deletion does to dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The owner is deleted immediately, its dependents later.
    Background,
    /// The owner stays until its blocking dependents are deleted.
    Foreground,
    /// Dependents stay and lose the reference.
    Orphan,
}

/// Events to record after a write succeeds or fails. The object's name or the error is appended to the
/// message, since a generated name is only known then.
#[derive(Clone, Debug, PartialEq)]
pub struct OutcomeEvents {
    /// The object that the events are about.
    pub regarding: ObjectReference,
    /// Reason and message prefix on success.
    pub succeeded: (&'static str, &'static str),
    /// Reason and message prefix on failure.
    pub failed: (&'static str, &'static str),
}

/// A typed Kubernetes object with the usual metadata.
pub trait TypedObject: k8s_openapi::Resource + k8s_openapi::Metadata<Ty = ObjectMeta> + Serialize {}

impl<K> TypedObject for K where K: k8s_openapi::Resource + k8s_openapi::Metadata<Ty = ObjectMeta> + Serialize {}

impl Write {
    /// Creates a typed object.
    pub fn create<K: TypedObject + ToJson>(object: &K) -> Self {
        match object.to_value() {
            Ok(value) => Write::Create {
                resource: ResourceType::of::<K>(),
                namespace: object.metadata().namespace.clone(),
                object: value,
                outcome_events: None,
            },
            Err(error) => Write::unencodable(object, &error),
        }
    }

    /// Replaces a typed object, at the resourceVersion it holds.
    pub fn update<K: TypedObject + ToJson>(object: &K) -> Self {
        Write::update_part(object, WrittenPart::Main)
    }

    /// Replaces a typed object's status, at the resourceVersion it holds.
    pub fn update_status<K: TypedObject + ToJson>(object: &K) -> Self {
        Write::update_part(object, WrittenPart::Status)
    }

    /// Replaces a part of a typed object, at the resourceVersion it holds.
    pub fn update_part<K: TypedObject + ToJson>(object: &K, part: WrittenPart) -> Self {
        match object.to_value() {
            Ok(value) => Write::Update { target: TargetObject::of(object), part, object: value },
            Err(error) => Write::unencodable(object, &error),
        }
    }

    /// Fails the plan, because `object` or a part of it could not be encoded.
    pub fn unencodable<K: TypedObject>(object: &K, error: &serde_json::Error) -> Self {
        Write::Unencodable { target: TargetObject::of(object), cause: error.to_string() }
    }

    /// Merge-patches a typed object (not its status), adding no resourceVersion precondition.
    pub fn merge<K: TypedObject>(object: &K, patch: Value) -> Self {
        Write::Patch { target: TargetObject::of(object), part: WrittenPart::Main, patch: Patch::Merge(patch) }
    }

    /// Server-side applies one top-level field of a cluster-scoped object.
    pub fn apply<K: TypedObject>(object: &K, manager: &'static str, field: &str, value: Value) -> Self {
        Write::apply_part(object, WrittenPart::Main, manager, field, value)
    }

    /// Server-side applies the status of a cluster-scoped object.
    pub fn apply_status<K: TypedObject>(object: &K, manager: &'static str, status: Value) -> Self {
        Write::apply_part(object, WrittenPart::Status, manager, "status", status)
    }

    fn apply_part<K: TypedObject>(
        object: &K,
        part: WrittenPart,
        manager: &'static str,
        field: &str,
        value: Value,
    ) -> Self {
        let target = TargetObject::of(object);
        let mut object = json!({
            "apiVersion": K::API_VERSION,
            "kind": K::KIND,
            "metadata": { "name": target.name },
        });
        object[field] = value;
        Write::Patch { target, part, patch: Patch::Apply { manager, object } }
    }

    /// Deletes a typed object, with a uid precondition and background propagation.
    pub fn delete<K: TypedObject>(object: &K) -> Self {
        Write::Delete {
            target: TargetObject::of(object),
            uid: object.metadata().uid.clone(),
            resource_version: None,
            propagation: Some(Propagation::Background),
            grace_s: None,
            outcome_events: None,
        }
    }

    /// Attaches outcome events to a create or delete; other writes are unchanged.
    #[must_use]
    pub fn with_events(mut self, events: OutcomeEvents) -> Self {
        if let Write::Create { outcome_events, .. } | Write::Delete { outcome_events, .. } = &mut self {
            *outcome_events = Some(Box::new(events));
        }
        self
    }

    /// The verb, for metrics and logs.
    #[must_use]
    pub fn verb(&self) -> &'static str {
        match self {
            Write::Create { .. } => "create",
            Write::Update { part: WrittenPart::Main, .. } => "update",
            Write::Update { .. } => "update-status",
            Write::Patch { .. } => "patch",
            Write::Delete { .. } => "delete",
            Write::Evict { .. } => "evict",
            Write::Unencodable { .. } => "encode",
        }
    }

    /// The resource type of the object written.
    #[must_use]
    pub fn resource(&self) -> &ResourceType {
        match self {
            Write::Create { resource, .. } => resource,
            Write::Update { target, .. }
            | Write::Patch { target, .. }
            | Write::Delete { target, .. }
            | Write::Evict { target, .. }
            | Write::Unencodable { target, .. } => &target.resource,
        }
    }

    /// The object's name; for a create, its name or generateName.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Write::Create { object, .. } => {
                let meta = &object["metadata"];
                let name = meta["name"].as_str().or_else(|| meta["generateName"].as_str());
                name.unwrap_or_default()
            }
            Write::Update { target, .. }
            | Write::Patch { target, .. }
            | Write::Delete { target, .. }
            | Write::Evict { target, .. }
            | Write::Unencodable { target, .. } => &target.name,
        }
    }
}
