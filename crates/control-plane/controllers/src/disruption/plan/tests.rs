//! Table tests of allowed disruptions.

use k8s_openapi::api::apps::v1::ReplicaSet;

use super::*;
use crate::testing::{MakePod, at, meta, replica_set, selector};

fn budget(min_available: Option<&str>, max_unavailable: Option<&str>) -> PodDisruptionBudget {
    let value = |text: &str| match text.parse() {
        Ok(count) => IntOrString::Int(count),
        Err(_) => IntOrString::String(text.to_owned()),
    };
    PodDisruptionBudget {
        metadata: meta("budget"),
        spec: Some(PodDisruptionBudgetSpec {
            min_available: min_available.map(value),
            max_unavailable: max_unavailable.map(value),
            selector: Some(selector(&[("app", "web")])),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: None,
    }
}

fn owner() -> ReplicaSet {
    replica_set("web", 4)
}

/// Plans, and returns the status that the plan wrote, or the old one.
fn status(budget: PodDisruptionBudget, pods: Vec<MakePod>, now: i64) -> (Plan, PodDisruptionBudgetStatus) {
    let scale = Scale { uid: "uid-deployment".into(), replicas: 4 };
    let snapshot = Snapshot {
        budget: Arc::new(budget),
        pods: pods.into_iter().map(MakePod::build).collect(),
        scales: HashMap::from([("uid-web".to_owned(), scale)]),
    };
    let plan = plan(&snapshot, at(now));
    let written = plan.writes().find_map(|write| match write {
        Write::Update { object, .. } => Some(serde_json::from_value(object["status"].clone()).unwrap()),
        _ => None,
    });
    (plan, written.or_else(|| snapshot.budget.status.clone()).unwrap())
}

fn ready(name: &str) -> MakePod {
    MakePod::new(name).owned_by(&owner()).ready(0)
}

#[test]
fn allows_disruption_of_surplus_pods() {
    // Budget, ready pods of four, then: desired healthy, allowed.
    let table = [
        ((Some("2"), None), 3, 2, 1),
        ((Some("50%"), None), 4, 2, 2),
        ((Some("30%"), None), 4, 2, 2),
        ((None, Some("1")), 4, 3, 1),
        ((None, Some("1")), 3, 3, 0),
        ((None, Some("25%")), 2, 3, 0),
        ((None, Some("0")), 4, 4, 0),
        ((Some("9"), None), 4, 9, 0),
    ];
    for ((min, max), count, desired, allowed) in table {
        let pods = (0..count).map(|at| ready(&format!("p{at}"))).collect();
        let (_, status) = status(budget(min, max), pods, 10);
        let found = (status.current_healthy, status.desired_healthy, status.disruptions_allowed);
        assert_eq!(found, (Some(count), Some(desired), Some(allowed)), "{min:?} {max:?}");
        assert_eq!(status.observed_generation, Some(1));
        let condition = &status.conditions.unwrap()[0];
        assert_eq!(condition.status == "True", allowed > 0);
    }
}

#[test]
fn unready_terminating_and_unmatched_pods_are_not_healthy() {
    let pods = vec![
        ready("a"),
        ready("b").deleting(),
        MakePod::new("c").owned_by(&owner()).phase("Running"),
        ready("d").label("app", "other"),
    ];
    let (_, status) = status(budget(Some("1"), None), pods, 10);
    assert_eq!((status.current_healthy, status.expected_pods), (Some(1), Some(3)));
    assert_eq!(status.disruptions_allowed, Some(0));
}

#[test]
fn eviction_counts_until_pod_deletion_or_timeout() {
    let mut evicted = budget(Some("1"), None);
    let disrupted = BTreeMap::from([("a".to_owned(), Time(at(100))), ("gone".to_owned(), Time(at(100)))]);
    evicted.status = Some(PodDisruptionBudgetStatus {
        disrupted_pods: Some(disrupted),
        ..PodDisruptionBudgetStatus::default()
    });
    let pods = || vec![ready("a"), ready("b")];
    let (plan, soon) = status(evicted.clone(), pods(), 110);
    assert_eq!((soon.current_healthy, soon.disruptions_allowed), (Some(1), Some(0)));
    assert_eq!(soon.disrupted_pods.unwrap().into_keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(plan.requeue_at, Some(at(220)));
    let (_, late) = status(evicted, pods(), 220);
    assert_eq!((late.current_healthy, late.disrupted_pods), (Some(2), None));
}

#[test]
fn unknown_scale_blocks_disruptions() {
    let mut job = replica_set("job", 1);
    job.metadata.uid = Some("uid-of-no-scale".into());
    let pods = || vec![MakePod::new("p").owned_by(&job).ready(0)];
    let (plan, failed) = status(budget(None, Some("1")), pods(), 10);
    assert_eq!(failed.disruptions_allowed, Some(0));
    assert_eq!(failed.conditions.as_ref().unwrap()[0].reason, "SyncFailed");
    assert_eq!(plan.actions.len(), 2, "an event and the status");
    // The event is recorded only once.
    let mut reported = budget(None, Some("1"));
    reported.status = Some(failed);
    assert!(status(reported, pods(), 20).0.actions.is_empty());
    let (_, counted) = status(budget(Some("0"), None), pods(), 10);
    assert_eq!(counted.disruptions_allowed, Some(1), "a plain number needs no scale");
}
