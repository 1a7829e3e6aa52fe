//! Decides, without I/O, whether a delete is a no-op, marks the object as terminating, or removes it.

use coracle_api::meta;
use coracle_api::time;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::kind_settings::{GarbageCollection, KindSettings};
use crate::registry::metadata;
use crate::registry::options::{DeleteOptions, Propagation};
use crate::registry::strategy::{DeleteAction, Strategy};

/// Finalizer that leaves dependents without owner.
const ORPHAN: &str = "orphan";
/// Finalizer that deletes dependents first.
const FOREGROUND: &str = "foregroundDeletion";

/// Decides how to delete `object` at `now`.
pub(super) fn plan_delete(
    settings: &KindSettings,
    strategy: &dyn Strategy,
    mut object: Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> DeleteAction {
    if let Some(mut action) = strategy.begin_delete(&mut object, now) {
        // A CRD, which also begins here, ignores the policy.
        if let DeleteAction::Mark(marked) = &mut action
            && meta::kind(marked) == "Namespace"
        {
            // Only for a Namespace does `orphanDependents=false` mean deletion in the foreground.
            let policy = if options.cascades() { Some(Propagation::Foreground) } else { options.propagation };
            set_propagation(settings.garbage_collection, marked, policy);
        }
        return action;
    }
    let grace = match apply_grace_period(strategy, &mut object, options, now) {
        Grace::Pending => return DeleteAction::Unchanged,
        Grace::None => None,
        Grace::Seconds(seconds) => Some(seconds),
    };
    set_propagation(settings.garbage_collection, &mut object, options.propagation);
    let has_finalizers = !meta::finalizers(&object).is_empty();
    match grace {
        Some(seconds) if has_finalizers || seconds > 0 => DeleteAction::Mark(object),
        None if has_finalizers => {
            metadata::mark_deleting(&mut object, now);
            DeleteAction::Mark(object)
        }
        _ => DeleteAction::Remove(object),
    }
}

enum Grace {
    /// No grace period applies.
    None,
    /// Deletion is already in progress, and this request does not shorten the grace period.
    Pending,
    /// The object was marked with this grace period.
    Seconds(i64),
}

/// Sets or shortens the deletion timestamp of a kind that is deleted gracefully.
fn apply_grace_period(
    strategy: &dyn Strategy,
    object: &mut Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> Grace {
    let Some(seconds) = strategy.grace_period_s(object, options) else { return Grace::None };
    if let Some(at) = meta::deletion_timestamp(object).and_then(time::parse) {
        // An object with no grace left may still exist if its removal failed.
        let left = meta::deletion_grace_period_seconds(object).filter(|left| *left > 0);
        let Some(left) = left else { return Grace::None };
        return match options.grace_period_s {
            Some(requested) if requested < left => {
                let requested = if requested < 0 { 1 } else { requested };
                let began = metadata::add_seconds(at, -left).min(now);
                metadata::mark_deleting_with_grace(
                    object,
                    metadata::add_seconds(began, requested),
                    requested,
                );
                Grace::Seconds(requested)
            }
            _ => Grace::Pending,
        };
    }
    metadata::mark_deleting_with_grace(object, metadata::add_seconds(now, seconds), seconds);
    metadata::bump_generation(object);
    Grace::Seconds(seconds)
}

/// Records the propagation policy as a finalizer for the garbage collector.
fn set_propagation(collection: GarbageCollection, object: &mut Value, requested: Option<Propagation>) {
    let finalizers = meta::finalizers(object);
    let by_default = || {
        if finalizers.contains(&ORPHAN) {
            Propagation::Orphan
        } else if finalizers.contains(&FOREGROUND) {
            Propagation::Foreground
        } else if collection == GarbageCollection::OrphanDependents {
            Propagation::Orphan
        } else {
            Propagation::Background
        }
    };
    let policy = if collection == GarbageCollection::Unsupported {
        Propagation::Background
    } else {
        requested.unwrap_or_else(by_default)
    };
    let mut next: Vec<String> =
        finalizers.iter().filter(|f| **f != ORPHAN && **f != FOREGROUND).map(|f| (*f).to_owned()).collect();
    match policy {
        Propagation::Orphan => next.push(ORPHAN.to_owned()),
        Propagation::Foreground => next.push(FOREGROUND.to_owned()),
        Propagation::Background => {}
    }
    let next = if next.is_empty() { Value::Null } else { json!(next) };
    meta::set(object, "finalizers", next);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::kinds::KINDS;
    use crate::registry::{Config, kind_settings};

    fn settings(group: &str, plural: &str) -> &'static KindSettings {
        kind_settings::find(KINDS, group, plural)
    }

    fn plan(kind: &KindSettings, object: Value, options: &DeleteOptions, now: Timestamp) -> DeleteAction {
        let strategy = (kind.new_strategy)(&Config::default());
        plan_delete(kind, &*strategy, object, options, now)
    }

    fn pod(extra: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "p", "generation": 1},
            "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 45}, "status": {"phase": "Running"}});
        for (path, value) in extra.as_object().unwrap() {
            *pod.pointer_mut(path).unwrap() = value.clone();
        }
        pod
    }

    #[test]
    fn scheduled_pods_terminate_gracefully_and_grace_period_only_shrinks() {
        let pods = settings("", "pods");
        let now = Timestamp::UNIX_EPOCH;
        let DeleteAction::Mark(marked) = plan(pods, pod(json!({})), &DeleteOptions::default(), now) else {
            panic!()
        };
        assert_eq!(meta::deletion_grace_period_seconds(&marked), Some(45));
        assert_eq!(
            (meta::generation(&marked), meta::deletion_timestamp(&marked)),
            (2, Some("1970-01-01T00:00:45Z"))
        );
        let longer = DeleteOptions { grace_period_s: Some(60), ..DeleteOptions::default() };
        assert!(matches!(plan(pods, marked.clone(), &longer, now), DeleteAction::Unchanged));
        let shorter = DeleteOptions { grace_period_s: Some(5), ..DeleteOptions::default() };
        let DeleteAction::Mark(shortened) = plan(pods, marked, &shorter, now) else { panic!() };
        assert_eq!(meta::deletion_timestamp(&shortened), Some("1970-01-01T00:00:05Z"));
        assert_eq!(meta::generation(&shortened), 2);
        let at_once = DeleteOptions { grace_period_s: Some(0), ..DeleteOptions::default() };
        let DeleteAction::Remove(last) = plan(pods, shortened, &at_once, now) else { panic!() };
        assert!(matches!(plan(pods, last, &DeleteOptions::default(), now), DeleteAction::Remove(_)));
    }

    #[test]
    fn deletes_unscheduled_and_finished_pods_immediately() {
        let pods = settings("", "pods");
        let now = Timestamp::UNIX_EPOCH;
        for extra in [json!({"/spec/nodeName": ""}), json!({"/status/phase": "Succeeded"})] {
            let DeleteAction::Remove(last) = plan(pods, pod(extra), &DeleteOptions::default(), now) else {
                panic!()
            };
            assert_eq!(meta::deletion_grace_period_seconds(&last), Some(0));
        }
    }

    #[test]
    fn propagation_is_written_as_a_finalizer() {
        let now = Timestamp::UNIX_EPOCH;
        let object = json!({"metadata": {"name": "j"}});
        let DeleteAction::Mark(job) =
            plan(settings("batch", "jobs"), object.clone(), &DeleteOptions::default(), now)
        else {
            panic!()
        };
        assert_eq!(meta::finalizers(&job), [ORPHAN]);
        let foreground =
            DeleteOptions { propagation: Some(Propagation::Foreground), ..DeleteOptions::default() };
        let DeleteAction::Mark(map) = plan(settings("", "configmaps"), object.clone(), &foreground, now)
        else {
            panic!()
        };
        assert_eq!(meta::finalizers(&map), [FOREGROUND]);
        assert_eq!(meta::deletion_grace_period_seconds(&map), Some(0));
        assert!(matches!(
            plan(settings("", "configmaps"), object, &DeleteOptions::default(), now),
            DeleteAction::Remove(_)
        ));
    }

    #[test]
    fn namespaces_wait_for_their_finalizers() {
        let namespaces = settings("", "namespaces");
        let now = Timestamp::UNIX_EPOCH;
        let object = json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}});
        let DeleteAction::Mark(marked) = plan(namespaces, object, &DeleteOptions::default(), now) else {
            panic!()
        };
        assert_eq!(marked["status"]["phase"], "Terminating");
        assert!(matches!(plan(namespaces, marked, &DeleteOptions::default(), now), DeleteAction::Unchanged));
    }

    #[test]
    fn extreme_grace_periods_leave_a_valid_deletion_timestamp() {
        let delete = |pod, seconds| {
            let options = DeleteOptions { grace_period_s: Some(seconds), ..DeleteOptions::default() };
            let DeleteAction::Mark(marked) = plan(settings("", "pods"), pod, &options, Timestamp::UNIX_EPOCH)
            else {
                panic!()
            };
            marked
        };
        let marked = delete(pod(json!({"/metadata/generation": i64::MAX})), i64::MAX);
        assert_eq!(meta::deletion_timestamp(&marked), Some("2069-12-07T00:00:00Z"));
        assert_eq!(meta::deletion_timestamp(&delete(marked, 5)), Some("1970-01-01T00:00:05Z"));
    }
}
