//! Differential tests that send generated inputs to Kubernetes and to Coracle.
//!
//! Each `suite` generates cases, and observes how a `cluster` handles one. The `search` compares the observations of
//! both clusters, and shrinks a case for each `difference` that is not `accepted`. Its `severity` decides whether
//! the run fails. Recorded cases are `regressions`, which need only Coracle.
#![cfg(target_os = "linux")]

mod accepted;
mod cluster;
mod controllers;
mod difference;
mod extensions;
mod normalize;
mod objects;
mod patches;
mod regressions;
mod scene;
mod scheduler;
mod search;
mod severity;
mod suite;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

use crate::suite::Suite;

/// Send generated inputs to Kubernetes and to Coracle, and report the differences
///
/// With seed 1, every difference fails the run. With other seeds, a difference fails it only if Coracle accepts or
/// stores what Kubernetes rejects, or if controllers settle differently.
#[derive(clap::Parser)]
#[command(name = "cargo xtask differential")]
pub struct Options {
    /// Suites to run [default: all]
    #[arg(value_name = "SUITE")]
    suites: Vec<SuiteName>,
    /// The Coracle binary [default: a debug build]
    #[arg(long, value_name = "FILE")]
    binary: PathBuf,
    /// The first seed [default: a random one]
    #[arg(long)]
    seed: Option<u64>,
    /// Continue with the following seeds for this long, divided among the suites
    #[arg(long, value_name = "SECONDS", default_value = "0")]
    duration: u64,
    /// Run only the cases whose label, such as a kind, matches this regular expression
    #[arg(long, value_name = "PATTERN")]
    filter: Option<regex::Regex>,
    /// Also report differences in the wording of errors and warnings
    #[arg(long)]
    messages: bool,
    /// Save each difference as a regression test
    #[arg(long)]
    record: bool,
    /// Run the regression tests, which do not need Kubernetes
    #[arg(long, conflicts_with_all = ["seed", "duration", "messages", "record"])]
    replay: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum SuiteName {
    /// Create and update mutated objects of every built-in kind
    Objects,
    /// Apply and patch an object as several field managers
    Patches,
    /// Scale, edit, suspend and delete workloads, with a scripted kubelet
    Controllers,
    /// Place a pod on generated nodes
    Scheduler,
    /// Install CRDs with generated schemas
    Definitions,
    /// Compile and evaluate generated CEL rules
    Rules,
    /// Write custom resources with generated schemas
    Resources,
    /// Call admission webhooks that send generated responses
    Admission,
    /// Call a conversion webhook that sends generated responses
    Conversion,
    /// Call webhooks that have generated certificates
    Certificates,
    /// Read the list types and shared types in the OpenAPI documents
    Openapi,
}

/// Runs the selected suites.
///
/// # Errors
/// If a difference fails the run, or a cluster fails.
pub fn run(options: &Options) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut differences = 0;
    for name in options.suites() {
        differences += match name {
            SuiteName::Objects => runtime.block_on(run_suite::<objects::Objects>(options))?,
            SuiteName::Patches => runtime.block_on(run_suite::<patches::Patches>(options))?,
            SuiteName::Controllers => runtime.block_on(run_suite::<controllers::Controllers>(options))?,
            SuiteName::Scheduler => runtime.block_on(run_suite::<scheduler::Scheduler>(options))?,
            SuiteName::Definitions => runtime.block_on(run_suite::<extensions::Definitions>(options))?,
            SuiteName::Rules => runtime.block_on(run_suite::<extensions::Rules>(options))?,
            SuiteName::Resources => runtime.block_on(run_suite::<extensions::Resources>(options))?,
            SuiteName::Admission => runtime.block_on(run_suite::<extensions::Admission>(options))?,
            SuiteName::Conversion => runtime.block_on(run_suite::<extensions::Conversion>(options))?,
            SuiteName::Certificates => runtime.block_on(run_suite::<extensions::Certificates>(options))?,
            SuiteName::Openapi => runtime.block_on(run_suite::<extensions::OpenApi>(options))?,
        };
    }
    ensure!(differences == 0, "found {differences} differences from Kubernetes");
    Ok(())
}

/// Returns the number of differences that fail the run.
async fn run_suite<S: Suite>(options: &Options) -> Result<usize> {
    if options.replay {
        Box::pin(regressions::replay::<S>(options)).await
    } else {
        Box::pin(search::run::<S>(options)).await
    }
}

impl Options {
    fn suites(&self) -> &[SuiteName] {
        if self.suites.is_empty() { SuiteName::value_variants() } else { &self.suites }
    }

    fn selects(&self, label: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.is_match(label))
    }
}
