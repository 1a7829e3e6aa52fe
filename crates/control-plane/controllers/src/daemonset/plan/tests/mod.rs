//! Simulated DaemonSet reconciles and the writes of each round.

mod devices;

use k8s_openapi::api::apps::v1::{DaemonSetStatus, DaemonSetUpdateStrategy, RollingUpdateDaemonSet};
use k8s_openapi::api::core::v1::{NodeSpec, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::*;
use crate::testing::{MakePod, World, at, labels, meta, selector, template};

struct Fixture {
    set: DaemonSet,
    nodes: Vec<Node>,
    world: World,
    delays_s: BTreeMap<String, i64>,
}

impl Fixture {
    fn new(nodes: &[&str], change: impl FnOnce(&mut DaemonSetSpec)) -> Self {
        let mut spec = DaemonSetSpec {
            selector: selector(&[("app", "web")]),
            template: template(&[("app", "web")], "v1"),
            ..DaemonSetSpec::default()
        };
        change(&mut spec);
        let set = DaemonSet { metadata: meta("log"), spec, status: None };
        let nodes = nodes.iter().map(|name| Node { metadata: meta(name), ..Node::default() }).collect();
        Fixture { set, nodes, world: World::default(), delays_s: BTreeMap::new() }
    }

    /// Plans once and applies the writes. Pods are reported by node name.
    fn step(&mut self) -> Vec<String> {
        let snapshot = Snapshot {
            set: Arc::new(self.set.clone()),
            nodes: World::shared(&self.nodes),
            pods: World::shared(&self.world.pods),
            revisions: World::shared(&self.world.revisions),
            delays_s: self.delays_s.clone(),
        };
        let before = self.world.pods.clone();
        let plan = plan(&snapshot, at(100));
        let summary = self.world.apply(&plan);
        for write in plan.writes() {
            if let Write::Update { target, object, .. } = write
                && target.resource.kind == "DaemonSet"
            {
                self.set.metadata = serde_json::from_value(object["metadata"].clone()).unwrap();
            }
        }
        if let Some(status) = self.world.status.take() {
            self.set.status = Some(serde_json::from_value(status).unwrap());
        }
        let all: Vec<&Pod> = before.iter().chain(&self.world.pods).collect();
        let by_node = |line: String| {
            let (verb, name) = line.split_once(' ').unwrap();
            let pod = all.iter().find(|pod| object::name(&pod.metadata) == name);
            format!("{verb} {}", pod.and_then(|pod| node::target_node(pod)).unwrap_or(name))
        };
        summary.into_iter().map(by_node).collect()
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

    fn taint(&mut self, node: usize, key: &str, effect: &str) {
        let taint = Taint { key: key.into(), effect: effect.into(), ..Taint::default() };
        self.nodes[node].spec = Some(NodeSpec { taints: Some(vec![taint]), ..NodeSpec::default() });
    }

    fn image(&mut self, image: &str) {
        self.set.spec.template = template(&[("app", "web")], image);
        self.set.metadata.generation = self.set.metadata.generation.map(|number| number + 1);
        let generation = self.set.metadata.generation.unwrap().to_string();
        self.set
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(GENERATION_ANNOTATION.to_owned(), generation);
    }

    fn status(&self) -> DaemonSetStatus {
        self.set.status.clone().unwrap()
    }
}

fn rolling(surge: &str, unavailable: &str) -> DaemonSetUpdateStrategy {
    let value = |text: &str| match text.parse() {
        Ok(count) => IntOrString::Int(count),
        Err(_) => IntOrString::String(text.to_owned()),
    };
    DaemonSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateDaemonSet {
            max_surge: Some(value(surge)),
            max_unavailable: Some(value(unavailable)),
        }),
    }
}

#[test]
fn runs_one_pod_per_existing_node() {
    let mut fixture = Fixture::new(&["a", "b"], |_| {});
    assert_eq!(fixture.settle(), ["create a", "create b"]);
    let status = fixture.status();
    assert_eq!((status.desired_number_scheduled, status.number_ready), (2, 2));
    assert_eq!((status.updated_number_scheduled, status.number_available), (Some(2), Some(2)));
    fixture.nodes.push(Node { metadata: meta("c"), ..Node::default() });
    assert_eq!(fixture.settle(), ["create c"]);
    fixture.nodes.remove(0);
    assert_eq!(fixture.settle(), ["delete a"]);
}

#[test]
fn nodes_are_chosen_by_selector_and_taints() {
    let mut fixture = Fixture::new(&["a", "b", "c", "d"], |spec| {
        let pod = spec.template.spec.as_mut().unwrap();
        pod.node_selector = Some(labels(&[("disk", "ssd")]));
        let toleration =
            Toleration { key: Some("gpu".into()), operator: Some("Exists".into()), ..Toleration::default() };
        pod.tolerations = Some(vec![toleration]);
    });
    for node in &mut fixture.nodes[..3] {
        node.metadata.labels = Some(labels(&[("disk", "ssd")]));
    }
    fixture.taint(0, "gpu", "NoSchedule");
    fixture.taint(1, "other", "NoSchedule");
    fixture.taint(2, "node.kubernetes.io/unschedulable", "NoSchedule");
    assert_eq!(fixture.settle(), ["create a", "create c"], "daemon pods tolerate cordons");
    // `NoSchedule` leaves an existing pod running; `NoExecute` deletes it.
    fixture.taint(0, "other", "NoSchedule");
    assert!(fixture.settle().is_empty());
    assert_eq!(fixture.status().number_misscheduled, 1);
    fixture.taint(0, "other", "NoExecute");
    assert_eq!(fixture.settle(), ["delete a"]);
}

#[test]
fn pods_get_node_affinity_and_default_tolerations() {
    let mut fixture = Fixture::new(&["a"], |_| {});
    fixture.step();
    let pod = &fixture.world.pods[0];
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!(
        (spec.node_name.as_deref(), node::target_node(pod)),
        (None, Some("a")),
        "the scheduler binds it"
    );
    let tolerated: Vec<&str> =
        spec.tolerations.iter().flatten().filter_map(|one| one.key.as_deref()).collect();
    assert_eq!(tolerated.len(), 6);
    assert!(tolerated.contains(&"node.kubernetes.io/not-ready"));
}

#[test]
fn rolling_update_honors_max_unavailable() {
    for (unavailable, at_once) in [("1", 1), ("50%", 2), ("4", 4)] {
        let mut fixture = Fixture::new(&["a", "b", "c", "d"], |spec| {
            spec.update_strategy = Some(rolling("0", unavailable))
        });
        fixture.settle();
        fixture.image("v2");
        let first = fixture.step();
        assert_eq!(first.len(), at_once, "{unavailable}: {first:?}");
        assert!(first.iter().all(|line| line.starts_with("delete ")));
        assert_eq!(fixture.status().observed_generation, Some(2));
        assert_eq!(fixture.step().len(), at_once, "replacement pods are created");
        assert!(fixture.step().is_empty(), "replacement pods are not ready yet");
        fixture.settle();
        assert_eq!(fixture.status().updated_number_scheduled, Some(4));
    }
}

#[test]
fn surge_creates_new_pod_first() {
    let mut fixture = Fixture::new(&["a", "b"], |spec| spec.update_strategy = Some(rolling("1", "0")));
    fixture.settle();
    fixture.image("v2");
    assert_eq!(fixture.step(), ["create a"]);
    assert!(fixture.step().is_empty(), "the old pod runs until the new one is ready");
    fixture.world.ready(0);
    assert_eq!(fixture.step(), ["delete a"]);
    assert_eq!(fixture.settle(), ["create b", "delete b"]);
}

#[test]
fn on_delete_strategy_waits_for_manual_deletion() {
    let type_ = Some("OnDelete".to_owned());
    let strategy = DaemonSetUpdateStrategy { type_, rolling_update: None };
    let mut fixture = Fixture::new(&["a"], |spec| spec.update_strategy = Some(strategy));
    fixture.settle();
    fixture.image("v2");
    assert!(fixture.settle().is_empty());
    assert_eq!(fixture.status().updated_number_scheduled, None);
    fixture.world.pods.clear();
    fixture.settle();
    assert_eq!(fixture.status().updated_number_scheduled, Some(1));
}

#[test]
fn replaces_broken_pods_first_and_backs_off_on_failed_ones() {
    let mut fixture = Fixture::new(&["a", "b"], |_| {});
    fixture.settle();
    fixture.image("broken");
    assert_eq!(fixture.step(), ["delete a"]);
    assert_eq!(fixture.step(), ["create a"]);
    assert!(fixture.step().is_empty());
    fixture.image("v3");
    assert_eq!(fixture.step(), ["delete a"], "b runs until a is ready");

    let mut failed = Fixture::new(&["a"], |_| {});
    failed.delays_s.insert("a".to_owned(), 10);
    failed.step();
    let pod = MakePod::from(std::mem::take(&mut failed.world.pods[0])).phase("Failed");
    failed.world.pods[0] = Pod::clone(&pod.build());
    assert_eq!(failed.step(), ["delete a"]);
    failed.step();
    let pod = MakePod::from(std::mem::take(&mut failed.world.pods[0])).phase("Failed");
    let young = pod.with(|pod| {
        pod.metadata.creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(95)));
    });
    failed.world.pods[0] = Pod::clone(&young.build());
    assert!(failed.step().is_empty());
}
