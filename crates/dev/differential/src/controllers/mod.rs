//! Drives the controllers through generated steps, and compares the objects on which they settle after each one.

mod kubelet;
mod run;
mod script;
mod summary;

use std::time::Duration;

use anyhow::{Result, ensure};
use coracle_bench::Components;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::script::{SUBJECTS, Subject};
use crate::cluster::Cluster;
use crate::difference::Difference;
use crate::scene::{items, name_of};
use crate::suite::Suite;

const OPTIONS_MAX: usize = 3;
const STEPS_MAX: usize = 4;
/// The time without a change after which objects have settled. It exceeds the second for which the Job controller
/// batches changes, and the resolution of the timestamps by which controllers sort objects.
const QUIET: Duration = Duration::from_millis(1_400);

pub struct Controllers;

/// Each string is a key in `subjects.yaml`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    subject: String,
    options: Vec<String>,
    steps: Vec<String>,
}

impl Suite for Controllers {
    type Case = Case;

    const NAME: &'static str = "controllers";
    const COMPONENTS: Components = Components::All;
    const CASES_PER_SEED: usize = 32;
    const CONCURRENCY: usize = 32;
    const SHRINK_STEPS_MAX: usize = 4;
    const DEPENDS_ON_TIMING: bool = true;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        Ok(select(Vec::from_iter(&*SUBJECTS)).no_shrink().prop_flat_map(cases_of).boxed())
    }

    fn label(case: &Case) -> String {
        case.subject.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        // The garbage collector is the last controller to become ready.
        cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "started"}})).await?;
        let path = "/api/v1/namespaces/started/configmaps";
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "none", "uid": "none"});
        cluster.create(path, &json!({"metadata": {"name": "garbage", "ownerReferences": [owner]}})).await?;

        let has_started = async || {
            let list = cluster.get(path).await?;
            let names: Vec<_> = items(&list["items"]).iter().map(name_of).collect();
            ensure!(names == ["kube-root-ca.crt"], "found the ConfigMaps {names:?}");
            Ok(())
        };
        cluster.wait_for("the controllers", has_started).await
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        run::observe(cluster, case, QUIET).await
    }

    async fn observe_patiently(cluster: &Cluster, case: &Case) -> Result<Value> {
        run::observe(cluster, case, 2 * QUIET).await
    }

    fn blocks_release(_difference: &Difference, _kubernetes: &Value) -> bool {
        true
    }
}

fn cases_of((name, subject): (&'static String, &'static Subject)) -> impl Strategy<Value = Case> {
    let options = Vec::from_iter(subject.options.keys().cloned());
    let options_max = OPTIONS_MAX.min(options.len());
    let steps = select(Vec::from_iter(subject.steps.keys().cloned())).no_shrink();
    let ending = select(Vec::from_iter(subject.endings.keys().cloned())).no_shrink();
    let parts = (
        subsequence(options, 0..=options_max),
        prop::collection::vec(steps, 1..=STEPS_MAX),
        prop::option::weighted(0.4, ending),
    );
    parts.prop_map(|(options, mut steps, ending)| {
        steps.extend(ending);
        Case { subject: name.clone(), options, steps }
    })
}
