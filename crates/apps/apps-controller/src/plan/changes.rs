//! Collects the writes that bring an App's objects up to date, and the reasons why some cannot be made.

use coracle_apps_types::{names, reason};
use coracle_json::ToJson;
use coracle_objects::action::{Plan, TypedObject, Write};
use coracle_objects::object;

use super::snapshot::{Problem, Rejection, Snapshot};

/// The writes of one plan, except for the App's status.
pub(super) struct Changes<'a> {
    app_uid: &'a str,
    rejections: &'a [Rejection],
    writes: Vec<Write>,
    /// The kinds and names of objects that the App needs, but does not own.
    conflicts: Vec<(&'static str, String)>,
}

impl<'a> Changes<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        Self {
            app_uid: object::uid(&snapshot.app.metadata),
            rejections: &snapshot.rejections,
            writes: Vec::new(),
            conflicts: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, write: Write) {
        self.writes.push(write);
    }

    /// Creates or updates an object. `build` returns the desired object, given the existing one. An update replaces
    /// exactly the version whose owner was checked.
    pub(super) fn ensure<K>(&mut self, live: Option<&K>, build: impl FnOnce(Option<&K>) -> K)
    where
        K: TypedObject + ToJson + PartialEq,
    {
        let Some(live) = live else { return self.write(Write::create(&build(None))) };
        if !object::is_controlled_by(live.metadata(), self.app_uid) {
            return self.check_name(live);
        }
        let desired = build(Some(live));
        if desired != *live && !object::is_deleting(live.metadata()) {
            self.write(Write::update(&desired));
        }
    }

    /// Deletes an object if the App owns it.
    pub(super) fn remove<K: TypedObject>(&mut self, live: Option<&K>) {
        if let Some(live) = live
            && object::is_controlled_by(live.metadata(), self.app_uid)
            && !object::is_deleting(live.metadata())
        {
            self.write(Write::delete(live));
        }
    }

    /// Records a conflict, unless the object belongs to this App, or to a deleted one and is about to be collected.
    pub(super) fn check_name<K: TypedObject>(&mut self, live: &K) {
        if !names::is_from_app(live.metadata()) {
            self.add_conflict(live);
        }
    }

    pub(super) fn add_conflict<K: TypedObject>(&mut self, live: &K) {
        self.conflicts.push((K::KIND, object::name(live.metadata()).to_owned()));
    }

    pub(super) fn has_conflicts(&self) -> bool {
        !self.conflicts.is_empty()
    }

    /// Whether an object of this kind is about to be written.
    pub(super) fn writes_kind(&self, kind: &str) -> bool {
        self.writes.iter().any(|write| write.resource().kind == kind)
    }

    /// The first reason why an object whose kind is selected cannot be written.
    pub(super) fn problem(&self, is_selected: impl Fn(&str) -> bool) -> Option<Problem> {
        if let Some((kind, name)) = self.conflicts.iter().find(|(kind, _)| is_selected(kind)) {
            let message = format!("{kind} {name} already exists and is not part of the application");
            return Some(Problem::new(reason::NAME_CONFLICT, message));
        }
        let mut selected = self.writes.iter().filter(|write| is_selected(&write.resource().kind));
        selected.find_map(|write| self.rejection(write))
    }

    /// Why the API server has rejected the previous write of the same object.
    pub(super) fn rejection(&self, write: &Write) -> Option<Problem> {
        Some(Problem::new(reason::REJECTED, &self.rejections[self.rejection_of(write)?].message))
    }

    /// Appends the writes to a plan. A failed write ends a plan, so those that were rejected before come last.
    pub(super) fn into_plan(mut self, mut plan: Plan) -> Plan {
        let mut writes = std::mem::take(&mut self.writes);
        writes.sort_by_key(|write| self.rejection_of(write));
        writes.into_iter().for_each(|write| plan.write(write));
        plan
    }

    fn rejection_of(&self, write: &Write) -> Option<usize> {
        let is_same =
            |rejection: &Rejection| rejection.kind == write.resource().kind && rejection.name == write.name();
        self.rejections.iter().position(is_same)
    }
}

/// Sets or removes an annotation. An empty map is removed, as the API server would.
pub(super) fn set_annotation(object: &mut impl TypedObject, key: &str, value: Option<String>) {
    let metadata = object.metadata_mut();
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    match value {
        Some(value) => annotations.insert(key.to_owned(), value),
        None => annotations.remove(key),
    };
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
}

/// Deletes a pod without waiting for its node, which may be offline.
pub(super) fn delete_now(pod: &impl TypedObject) -> Write {
    let mut write = Write::delete(pod);
    if let Write::Delete { grace_s, .. } = &mut write {
        *grace_s = Some(0);
    }
    write
}
