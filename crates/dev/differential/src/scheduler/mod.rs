//! Generates nodes with pods, and compares where the scheduler can and does place one more pod, the probe.
//!
//! Each node has an extended resource that no other has. Requesting it tests that node without changing the domains
//! that affinity and spread constraints see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_bench::Components;
use http::Method;
use proptest::prelude::*;
use proptest::sample::subsequence;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, JSON};
use crate::controllers::Controllers;
use crate::difference::Difference;
use crate::scene::{Scene, condition, is_deleting, merge, name_of, text};
use crate::suite::Suite;

const NODES_MAX: usize = 4;
const PODS_PER_NODE_MAX: usize = 2;
/// Each pod has its own priority, so that preemption has no ties. The last one is for the probe.
const PRIORITIES: usize = NODES_MAX * PODS_PER_NODE_MAX + 1;
/// How often the probe is placed. Kubernetes breaks ties at random, so different results show a tie.
const PLACEMENTS: usize = 3;
const PATIENT_PLACEMENTS: usize = 10;
/// How long the scheduler may take for one decision.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);
/// The time without a change after which a preemption has deleted all its victims.
const QUIET: Duration = Duration::from_millis(500);

#[expect(clippy::expect_used, reason = "the file is a constant")]
static TRAITS: LazyLock<Traits> =
    LazyLock::new(|| coracle_json::yaml::decode(include_str!("traits.yaml")).expect("invalid traits"));

pub struct Scheduler;

/// Each string is a key in `traits.yaml`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    nodes: Vec<Node>,
    probe: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Node {
    traits: Vec<String>,
    pods: Vec<Vec<String>>,
}

type Table = BTreeMap<String, Value>;

/// Additions to objects, by name.
#[derive(Deserialize)]
struct Traits {
    nodes: Table,
    /// For all pods.
    pods: Table,
    /// Only for the probe.
    probes: Table,
    /// The claim and the volume that a pod's trait needs.
    objects: BTreeMap<String, [Value; 2]>,
}

impl Suite for Scheduler {
    type Case = Case;

    const NAME: &'static str = "scheduler";
    const COMPONENTS: Components = Components::All;
    const CASES_PER_SEED: usize = 20;
    const CONCURRENCY: usize = 8;
    const SHRINK_STEPS_MAX: usize = 30;
    const DEPENDS_ON_TIMING: bool = true;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        let some = |table: &Table, max: usize| subsequence(Vec::from_iter(table.keys().cloned()), 0..=max);
        let pods = prop::collection::vec(some(&TRAITS.pods, 3), 0..=PODS_PER_NODE_MAX);
        let node = (some(&TRAITS.nodes, 3), pods).prop_map(|(traits, pods)| Node { traits, pods });
        let parts =
            (prop::collection::vec(node, 2..=NODES_MAX), some(&TRAITS.pods, 3), some(&TRAITS.probes, 3));
        Ok(parts.prop_map(|(nodes, common, own)| Case { nodes, probe: [common, own].concat() }).boxed())
    }

    fn label(_case: &Case) -> String {
        "Pod".to_owned()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        for value in 1..=PRIORITIES {
            let class = json!({"metadata": {"name": format!("priority-{value}")}, "value": value});
            cluster.create("/apis/scheduling.k8s.io/v1/priorityclasses", &class).await?;
        }
        Controllers::prepare(cluster).await
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        observe(cluster, case, PLACEMENTS, QUIET).await
    }

    async fn observe_patiently(cluster: &Cluster, case: &Case) -> Result<Value> {
        observe(cluster, case, PATIENT_PLACEMENTS, 4 * QUIET).await
    }

    fn ignore_chance(kubernetes: &Value, coracle: &mut Value) {
        if kubernetes["chosen"].as_array().is_some_and(|nodes| nodes.len() > 1) {
            coracle["chosen"] = kubernetes["chosen"].clone();
        }
    }

    fn blocks_release(_difference: &Difference, _kubernetes: &Value) -> bool {
        true
    }
}

async fn observe(cluster: &Cluster, case: &Case, placements: usize, quiet: Duration) -> Result<Value> {
    let mut scene = Scene::new(cluster, &["Pod", "PersistentVolumeClaim"]).await?;
    populate(&mut scene, case).await?;

    let mut feasible = Vec::new();
    for index in 0..case.nodes.len() {
        let mut probe = pod(&format!("only-{index}"), &case.probe)?;
        probe["spec"]["containers"][0]["resources"]["limits"][node_resource(index)] = 1.into();
        feasible.extend(place(&mut scene, &probe).await?);
    }

    let mut chosen = BTreeSet::new();
    if feasible.len() > 1 {
        for round in 0..placements {
            chosen.extend(place(&mut scene, &pod(&format!("any-{round}"), &case.probe)?).await?);
        }
    }
    let preemption = if feasible.is_empty() { preempt(&mut scene, case, quiet).await? } else { Value::Null };

    scene.clear(&["Pod"]).await?;
    Ok(json!({"feasible": feasible, "chosen": chosen, "preemption": preemption}))
}

/// Creates everything but the probe, and waits until the scheduler has seen it.
async fn populate(scene: &mut Scene<'_>, case: &Case) -> Result<()> {
    let pods = case.nodes.iter().flat_map(|node| &node.pods);
    for name in pods.flatten().chain(&case.probe).collect::<BTreeSet<_>>() {
        if let Some([claim, volume]) = TRAITS.objects.get(name) {
            let claim = scene.create(claim).await?.success()?;
            let mut volume = volume.clone();
            volume["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
            scene.create(&volume).await?.success()?;
            let is_bound = |claim: &Value| claim["status"]["phase"] == "Bound";
            wait_for(scene, "PersistentVolumeClaim", name_of(&claim), is_bound).await?;
        }
    }

    let mut priority = 0;
    for (index, node) in case.nodes.iter().enumerate() {
        let mut additions =
            json!({"status": {"allocatable": {"cpu": "4", "memory": "8Gi", node_resource(index): "1"}}});
        for name in &node.traits {
            merge(&mut additions, TRAITS.nodes.get(name).context("unknown trait")?);
        }
        scene.add_node(&index.to_string(), &additions).await?;

        for traits in &node.pods {
            priority += 1;
            let mut pod = pod(&format!("pod-{priority}"), traits)?;
            pod["spec"]["nodeName"] = format!("CASE-{index}").into();
            pod["spec"]["priorityClassName"] = format!("priority-{priority}").into();
            pod["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
            scene.create(&pod).await?.success()?;
        }
    }

    // The scheduler sees the changes to nodes in order, and those to pods. This pod needs the last of each.
    scene.add_node("last", &json!({"metadata": {"labels": {"case": "CASE-last"}}})).await?;
    let mut last = pod("last", &[])?;
    last["spec"]["nodeSelector"] = json!({"case": "CASE-last"});
    scene.create(&last).await?.success()?;
    wait_for(scene, "Pod", "last", |pod| pod["spec"]["nodeName"].is_string()).await?;
    remove(scene, "last").await
}

/// Returns the index of the node to which the scheduler binds a pod, if any, and deletes the pod.
async fn place(scene: &mut Scene<'_>, probe: &Value) -> Result<Option<String>> {
    scene.create(probe).await?.success()?;
    let pod = wait_for(scene, "Pod", name_of(probe), is_decided).await?;
    remove(scene, name_of(probe)).await?;
    Ok(index_of(&pod["spec"]["nodeName"]))
}

/// Creates the probe with the highest priority, and returns its nominated node and its victims.
async fn preempt(scene: &mut Scene<'_>, case: &Case, quiet: Duration) -> Result<Value> {
    let mut probe = pod("urgent", &case.probe)?;
    probe["spec"]["priorityClassName"] = format!("priority-{PRIORITIES}").into();
    scene.create(&probe).await?.success()?;
    wait_for(scene, "Pod", "urgent", is_decided).await?;
    while scene.next_change_unless_settled(quiet).await?.is_some() {}

    let probe = scene.get("Pod", "urgent").context("the probe was deleted")?;
    let victims: Vec<_> = scene.list("Pod").filter(|pod| is_deleting(pod)).map(name_of).collect();
    Ok(json!({"nominated": index_of(&probe["status"]["nominatedNodeName"]), "victims": victims}))
}

fn pod(name: &str, traits: &[String]) -> Result<Value> {
    let mut pod = json!({
        "kind": "Pod",
        "metadata": {"name": name},
        "spec": {
            "automountServiceAccountToken": false,
            "nodeSelector": {"case": "CASE"},
            "containers": [{"name": "c", "image": "a"}],
        },
    });
    for name in traits {
        merge(&mut pod, TRAITS.pods.get(name).or(TRAITS.probes.get(name)).context("unknown trait")?);
    }
    Ok(pod)
}

async fn wait_for(
    scene: &mut Scene<'_>,
    kind: &str,
    name: &str,
    is_done: fn(&Value) -> bool,
) -> Result<Value> {
    loop {
        if let Some(object) = scene.get(kind, name)
            && is_done(object)
        {
            return Ok(object.clone());
        }
        ensure!(scene.next_change(DECISION_TIMEOUT).await?.is_some(), "timed out waiting for {kind} {name}");
    }
}

async fn remove(scene: &Scene<'_>, name: &str) -> Result<()> {
    let options = json!({"gracePeriodSeconds": 0});
    scene.send(Method::DELETE, "Pod", name, JSON, &options).await?.success().map(drop)
}

fn is_decided(pod: &Value) -> bool {
    condition(pod, "PodScheduled").is_some()
}

fn index_of(node: &Value) -> Option<String> {
    text(node).rsplit_once('-').map(|(_, index)| index.to_owned())
}

fn node_resource(index: usize) -> String {
    format!("example.com/node-{index}")
}
