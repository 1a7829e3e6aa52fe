//! Simulated StatefulSet reconciles and the writes of each round.

use coracle_objects::reason::Reason;
use k8s_openapi::api::apps::v1::{
    RollingUpdateStatefulSetStrategy, StatefulSetOrdinals, StatefulSetPersistentVolumeClaimRetentionPolicy,
    StatefulSetSpec, StatefulSetStatus, StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::*;
use crate::history;
use crate::testing::{MakePod, World, at, meta, selector, template};

/// A set and its pods.
struct Fixture {
    set: StatefulSet,
    world: World,
    claims: Claims,
    now: i64,
}

impl Fixture {
    fn new(replicas: i32, change: impl FnOnce(&mut StatefulSetSpec)) -> Self {
        let mut spec = StatefulSetSpec {
            replicas: Some(replicas),
            selector: selector(&[("app", "web")]),
            service_name: Some("peers".into()),
            template: template(&[("app", "web")], "v1"),
            ..StatefulSetSpec::default()
        };
        change(&mut spec);
        let set = StatefulSet { metadata: meta("web"), spec, status: None };
        Fixture { set, world: World::default(), claims: Claims::new(), now: 100 }
    }

    fn plan(&self) -> Plan {
        let snapshot = Snapshot {
            set: Arc::new(self.set.clone()),
            pods: World::shared(&self.world.pods),
            revisions: World::shared(&self.world.revisions),
            claims: self.claims.clone(),
            ..Snapshot::default()
        };
        plan(&snapshot, at(self.now))
    }

    /// Plans once and applies the writes.
    fn step(&mut self) -> Vec<String> {
        let summary = self.world.apply(&self.plan());
        if let Some(status) = self.world.status.take() {
            self.set.status = Some(serde_json::from_value(status).unwrap());
        }
        summary
    }

    /// Reconciles until nothing is written, making all pods ready between rounds.
    fn settle(&mut self) -> Vec<String> {
        let mut summary = Vec::new();
        loop {
            self.world.ready(0);
            let status = self.set.status.clone();
            let more = self.step();
            if more.is_empty() && self.set.status == status {
                return summary;
            }
            summary.extend(more);
        }
    }

    fn image(&mut self, image: &str) {
        self.spec().template = template(&[("app", "web")], image);
        self.set.metadata.generation = self.set.metadata.generation.map(|number| number + 1);
    }

    fn spec(&mut self) -> &mut StatefulSetSpec {
        &mut self.set.spec
    }

    fn status(&self) -> StatefulSetStatus {
        self.set.status.clone().unwrap()
    }

    /// The images of all pods, by name.
    fn images(&self) -> Vec<String> {
        let mut pods: Vec<&Pod> = self.world.pods.iter().collect();
        pods.sort_by_key(|pod| pod.metadata.name.clone());
        let image = |pod: &&Pod| pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap();
        pods.iter().map(image).collect()
    }
}

fn rolling(partition: i32, max_unavailable: Option<i32>) -> StatefulSetUpdateStrategy {
    StatefulSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateStatefulSetStrategy {
            partition: Some(partition),
            max_unavailable: max_unavailable.map(IntOrString::Int),
        }),
    }
}

#[test]
fn creates_pods_in_order_and_deletes_in_reverse() {
    let mut fixture = Fixture::new(3, |_| {});
    assert_eq!(fixture.step(), ["create web-0"]);
    assert!(fixture.step().is_empty(), "web-0 is not ready yet");
    fixture.world.ready(0);
    assert_eq!(fixture.step(), ["create web-1"]);
    assert_eq!(fixture.settle(), ["create web-2"]);
    let status = fixture.status();
    assert_eq!((status.replicas, status.ready_replicas, status.updated_replicas), (3, Some(3), Some(3)));
    assert_eq!(status.current_revision, status.update_revision);
    fixture.spec().replicas = Some(1);
    assert_eq!(fixture.step(), ["delete web-2"]);
    assert_eq!(fixture.settle(), ["delete web-1"]);
}

#[test]
fn reports_blocking_pod() {
    let mut fixture = Fixture::new(2, |_| {});
    fixture.step();
    let wait = fixture.plan().wait.unwrap();
    assert_eq!(wait.regarding.name.as_deref(), Some("web"));
    assert_eq!(wait.reason, Reason::WaitsForAvailable("web-0".into()));
    fixture.settle();
    assert_eq!(fixture.plan().wait, None);
}

#[test]
fn parallel_pods_do_not_wait_for_each_other() {
    let mut fixture = Fixture::new(3, |spec| spec.pod_management_policy = Some("Parallel".into()));
    assert_eq!(fixture.step(), ["create web-0", "create web-1", "create web-2"]);
    fixture.spec().replicas = Some(1);
    assert_eq!(fixture.step(), ["delete web-2", "delete web-1"]);
}

#[test]
fn pods_have_stable_identity() {
    let claim = PersistentVolumeClaim { metadata: meta("data"), ..PersistentVolumeClaim::default() };
    let mut fixture = Fixture::new(1, |spec| {
        spec.ordinals = Some(StatefulSetOrdinals { start: Some(5) });
        spec.volume_claim_templates = Some(vec![claim]);
    });
    assert_eq!(fixture.step(), ["create PersistentVolumeClaim data-web-5", "create web-5"]);
    let pod = &fixture.world.pods[0];
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("web-5"), Some("peers")));
    let labels = pod.metadata.labels.as_ref().unwrap();
    assert_eq!(labels["statefulset.kubernetes.io/pod-name"], "web-5");
    assert_eq!(labels["apps.kubernetes.io/pod-index"], "5");
    assert_eq!(Some(&labels[REVISION_LABEL]), fixture.status().update_revision.as_ref());
    let volume = &spec.volumes.as_ref().unwrap()[0];
    assert_eq!(volume.persistent_volume_claim.as_ref().unwrap().claim_name, "data-web-5");
}

#[test]
fn updates_pods_in_reverse_ordinal_order() {
    let mut fixture = Fixture::new(3, |_| {});
    fixture.settle();
    fixture.image("v2");
    assert_eq!(fixture.step(), ["delete web-2"]);
    let status = fixture.status();
    assert_eq!(status.observed_generation, Some(2));
    assert_ne!(status.current_revision, status.update_revision);
    assert_eq!(fixture.step(), ["create web-2"]);
    assert!(fixture.step().is_empty(), "one at a time");
    assert_eq!(fixture.settle(), ["delete web-1", "create web-1", "delete web-0", "create web-0"]);
    assert_eq!(fixture.images(), ["v2", "v2", "v2"]);
    let status = fixture.status();
    assert_eq!(status.current_revision, status.update_revision);
    assert_eq!(fixture.world.revisions.len(), 2);
}

#[test]
fn a_partition_keeps_the_first_pods_at_their_revision() {
    let mut fixture = Fixture::new(3, |spec| spec.update_strategy = Some(rolling(2, None)));
    fixture.settle();
    fixture.image("v2");
    assert_eq!(fixture.settle(), ["delete web-2", "create web-2"]);
    assert_eq!(fixture.images(), ["v1", "v1", "v2"]);
    assert_eq!(fixture.status().updated_replicas, Some(1));
    // A deleted pod below the partition is recreated at the old revision.
    fixture.world.pods.retain(|pod| pod.metadata.name.as_deref() != Some("web-0"));
    fixture.settle();
    assert_eq!(fixture.images(), ["v1", "v1", "v2"]);
    fixture.spec().update_strategy = Some(rolling(0, Some(2)));
    assert_eq!(fixture.step(), ["delete web-1", "delete web-0"]);
    fixture.settle();
    assert_eq!(fixture.images(), ["v2", "v2", "v2"]);
}

fn on_delete() -> StatefulSetUpdateStrategy {
    StatefulSetUpdateStrategy { type_: Some("OnDelete".into()), rolling_update: None }
}

/// A pod in crash back-off.
fn crash(fixture: &mut Fixture, name: &str) {
    let pod = fixture.world.pod(name);
    let state = json!({ "waiting": { "reason": "CrashLoopBackOff" } });
    pod.status = serde_json::from_value(json!({
        "phase": "Running",
        "containerStatuses": [{ "name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 5, "state": state }],
    }))
    .unwrap();
}

#[test]
fn only_a_parallel_update_replaces_a_stuck_pod() {
    type Row = (&'static str, StatefulSetUpdateStrategy, &'static str, &'static [&'static str]);
    let rows: [Row; 7] = [
        ("OrderedReady", on_delete(), "web-1", &[]),
        ("Parallel", on_delete(), "web-1", &[]),
        ("OrderedReady", rolling(2, None), "web-1", &[]),
        ("Parallel", rolling(2, None), "web-1", &["delete web-2"]),
        ("OrderedReady", rolling(0, None), "web-1", &[]),
        ("Parallel", rolling(0, None), "web-1", &["delete web-2"]),
        ("Parallel", rolling(0, Some(1)), "web-1", &["delete web-1"]),
    ];
    for (policy, strategy, stuck, expected) in rows {
        let what = format!("{policy} {strategy:?}");
        let mut fixture = Fixture::new(3, |spec| {
            spec.pod_management_policy = Some(policy.into());
            spec.update_strategy = Some(strategy);
        });
        fixture.settle();
        crash(&mut fixture, stuck);
        assert!(fixture.step().is_empty(), "{what}: nothing is new");
        fixture.image("v2");
        assert_eq!(fixture.step(), expected, "{what}");
    }
}

#[test]
fn parallel_update_waits_for_new_pods() {
    let mut fixture = Fixture::new(3, |spec| {
        spec.pod_management_policy = Some("Parallel".into());
        spec.min_ready_seconds = Some(10);
    });
    fixture.settle();
    fixture.image("v2");
    assert_eq!(fixture.step(), ["delete web-2"]);
    assert_eq!(fixture.step(), ["create web-2"]);
    crash(&mut fixture, "web-0");
    assert!(fixture.step().is_empty(), "web-2 is not ready, so web-0 waits though it is stuck");
    fixture.world.pod("web-0").status = None;
    fixture.world.ready(95);
    assert!(fixture.step().is_empty(), "web-2 is ready, but not long enough");
    fixture.now = 105;
    assert_eq!(fixture.step(), ["delete web-1"]);
}

#[test]
fn recreates_deleted_claim_of_pending_pod() {
    let claim = PersistentVolumeClaim { metadata: meta("data"), ..PersistentVolumeClaim::default() };
    let mut fixture = Fixture::new(1, |spec| spec.volume_claim_templates = Some(vec![claim]));
    assert_eq!(fixture.step(), ["create PersistentVolumeClaim data-web-0", "create web-0"]);
    assert_eq!(fixture.step(), ["create PersistentVolumeClaim data-web-0"]);
}

#[test]
fn on_delete_strategy_waits_for_manual_deletion() {
    let mut fixture = Fixture::new(2, |spec| spec.update_strategy = Some(on_delete()));
    fixture.settle();
    fixture.image("v2");
    assert!(fixture.settle().is_empty());
    fixture.world.pods.retain(|pod| pod.metadata.name.as_deref() != Some("web-0"));
    assert_eq!(fixture.settle(), ["create web-0"]);
    assert_eq!(fixture.images(), ["v2", "v1"]);
}

#[test]
fn rollback_restores_revision_and_waits_for_the_broken_pod() {
    let mut fixture = Fixture::new(2, |_| {});
    fixture.settle();
    fixture.image("broken");
    assert_eq!(fixture.step(), ["delete web-1"]);
    assert_eq!(fixture.step(), ["create web-1"]);
    assert!(fixture.step().is_empty(), "it never gets ready");
    // What `kubectl rollout undo` sends: the data of the revision before.
    let first = fixture.world.revisions.iter().min_by_key(|one| one.revision).unwrap().clone();
    assert_eq!(first.data.0["spec"]["template"]["$patch"], "replace");
    fixture.spec().template = history::template_of(&first).unwrap();
    assert!(fixture.step().is_empty(), "the user must delete the pod");
    fixture.world.pods.retain(|pod| pod.metadata.name.as_deref() != Some("web-1"));
    fixture.settle();
    assert_eq!(fixture.images(), ["v1", "v1"]);
    let numbers: Vec<i64> = fixture.world.revisions.iter().filter_map(|one| one.revision).collect();
    assert_eq!(numbers, [2, 3], "the old revision is the newest again");
}

#[test]
fn recreates_failed_pods_and_prunes_old_revisions() {
    let mut fixture = Fixture::new(1, |spec| spec.revision_history_limit = Some(1));
    fixture.settle();
    let failed = MakePod::from(std::mem::take(fixture.world.pod("web-0"))).phase("Failed");
    *fixture.world.pods.last_mut().unwrap() = Pod::clone(&failed.build());
    assert_eq!(fixture.step(), ["delete web-0"]);
    for image in ["v2", "v3", "v4"] {
        fixture.image(image);
        fixture.settle();
    }
    let mut numbers: Vec<i64> = fixture.world.revisions.iter().filter_map(|one| one.revision).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [3, 4]);
}

#[test]
fn owns_only_pods_with_matching_names() {
    let mut fixture = Fixture::new(1, |_| {});
    for name in ["web-x", "web-00", "other-0", "web-0-1"] {
        fixture.world.pods.push(Pod::clone(&MakePod::new(name).ready(0).build()));
    }
    assert_eq!(fixture.step(), ["create web-0"]);
    let mut adopting = Fixture::new(1, |_| {});
    adopting.world.pods.push(Pod::clone(&MakePod::new("web-0").ready(0).build()));
    assert_eq!(adopting.step(), ["patch Pod web-0", "delete web-0"], "the pod belongs to no revision");
}

#[test]
fn honors_claim_retention_policy() {
    let template = PersistentVolumeClaim { metadata: meta("data"), ..PersistentVolumeClaim::default() };
    let mut fixture = Fixture::new(2, |spec| spec.volume_claim_templates = Some(vec![template]));
    fixture.settle();
    for name in ["data-web-0", "data-web-1"] {
        let claim = PersistentVolumeClaim { metadata: meta(name), ..PersistentVolumeClaim::default() };
        fixture.claims.insert(name.to_owned(), Arc::new(claim));
    }
    assert!(fixture.step().is_empty(), "claims are retained by default");
    let owners = |fixture: &Fixture| -> Vec<String> {
        let snapshot = Snapshot {
            set: Arc::new(fixture.set.clone()),
            pods: World::shared(&fixture.world.pods),
            revisions: World::shared(&fixture.world.revisions),
            claims: fixture.claims.clone(),
            ..Snapshot::default()
        };
        let plan = plan(&snapshot, at(fixture.now));
        let of_claims = plan.writes().filter(|write| write.resource().kind == "PersistentVolumeClaim");
        let owner = |write: &Write| match write {
            Write::Update { target, object, .. } => {
                let owner = &object["metadata"]["ownerReferences"][0];
                format!("{} {} {}", target.name, owner["kind"], owner["name"]).replace('"', "")
            }
            other => panic!("{other:?}"),
        };
        of_claims.map(owner).collect()
    };
    let policy = |when_deleted: &str, when_scaled: &str| {
        Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
            when_deleted: Some(when_deleted.into()),
            when_scaled: Some(when_scaled.into()),
        })
    };
    fixture.spec().persistent_volume_claim_retention_policy = policy("Delete", "Retain");
    assert_eq!(owners(&fixture), ["data-web-0 StatefulSet web", "data-web-1 StatefulSet web"]);
    fixture.spec().persistent_volume_claim_retention_policy = policy("Retain", "Delete");
    assert!(owners(&fixture).is_empty());
    fixture.spec().replicas = Some(1);
    assert_eq!(owners(&fixture), ["data-web-1 Pod web-1"]);

    let pod = fixture.world.pod("web-1").clone();
    let mut going = (*fixture.claims["data-web-1"]).clone();
    going.metadata.owner_references = Some(vec![object::controller_reference(&pod)]);
    fixture.claims.insert("data-web-1".into(), Arc::new(going));
    assert_eq!(fixture.settle(), ["delete web-1"]);
    fixture.spec().replicas = Some(2);
    assert!(fixture.step().is_empty(), "the new web-1 waits for the old one's claim to be deleted");
    fixture.claims.remove("data-web-1");
    assert_eq!(fixture.step(), ["create PersistentVolumeClaim data-web-1", "create web-1"]);
}

#[test]
fn bounds_the_work_for_huge_replica_counts_and_claims() {
    let parallel = Fixture::new(i32::MAX, |spec| spec.pod_management_policy = Some("Parallel".into()));
    let created = parallel.plan().writes().filter(|write| write.resource().kind == "Pod").count();
    assert_eq!(created, 250);
    let claims = Fixture::new(1, |spec| {
        spec.selector.match_labels = Some((0..5000).map(|n| (n.to_string(), String::new())).collect());
        spec.volume_claim_templates = Some(vec![PersistentVolumeClaim::default(); 5000]);
    });
    assert_eq!(claims.plan().report, [Reason::TemplateTooLarge { pods_max: 0 }]);
}
