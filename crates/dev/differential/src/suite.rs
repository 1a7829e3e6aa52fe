//! What a suite provides to the search and to the regression tests.

use std::fmt::Debug;

use anyhow::Result;
use coracle_bench::Components;
use proptest::strategy::BoxedStrategy;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::difference::Difference;

/// How often a case that [depends on timing](Suite::DEPENDS_ON_TIMING) must differ again.
pub const REPRODUCTIONS: usize = 3;

/// A family of generated cases. Each suite has its own pair of clusters.
pub trait Suite {
    /// The complete input. A regression test stores it as JSON, so it should be small and readable.
    type Case: Clone + Debug + Serialize + DeserializeOwned + 'static;

    /// The name on the command line, in reports, and of the file with the regression tests.
    const NAME: &'static str;
    /// What runs in both clusters.
    const COMPONENTS: Components = Components::ApiServer;
    /// The number of cases that one seed generates.
    const CASES_PER_SEED: usize;
    /// The number of cases that run at the same time.
    const CONCURRENCY: usize = 4;
    /// The number of smaller cases that are tried for each difference.
    const SHRINK_STEPS_MAX: usize = 100;
    /// Whether a slow machine or a race can change an observation. If so, a difference counts only if
    /// [`Self::observe_patiently`] reproduces it.
    const DEPENDS_ON_TIMING: bool = false;

    /// Returns the generator, which may read the API's description from Kubernetes.
    async fn cases(kubernetes: &Cluster) -> Result<BoxedStrategy<Self::Case>>;

    /// A word or two that identify the subject of a case in reports, such as a kind.
    fn label(case: &Self::Case) -> String;

    /// Creates the objects that all cases share.
    async fn prepare(cluster: &Cluster) -> Result<()>;

    /// Runs a case, and returns a result that does not depend on time, chance, or earlier cases. See
    /// [`crate::difference`] for how results are compared.
    async fn observe(cluster: &Cluster, case: &Self::Case) -> Result<Value>;

    /// Runs a case that has differed again, and waits longer for its result.
    async fn observe_patiently(cluster: &Cluster, case: &Self::Case) -> Result<Value> {
        Self::observe(cluster, case).await
    }

    /// Copies the parts of an observation that Kubernetes chose at random to that of Coracle.
    fn ignore_chance(_kubernetes: &Value, _coracle: &mut Value) {}

    /// Whether a difference blocks a release, although it is neither a request that only Coracle accepts nor a value
    /// that only Coracle stores. The second argument is the whole observation of Kubernetes.
    fn blocks_release(_difference: &Difference, _kubernetes: &Value) -> bool {
        false
    }
}
