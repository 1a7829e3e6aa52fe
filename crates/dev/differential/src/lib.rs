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
mod queue;
mod regressions;
mod scene;
mod scheduler;
mod search;
mod severity;
mod suite;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use coracle_hint::Message;

use crate::suite::Suite;

/// The default of `--jobs`, for each CPU. A suite spends much of its time waiting for clusters to start and to settle.
const SUITES_PER_CPU: usize = 2;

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
    /// Continue with the following seeds for this long in total
    #[arg(long, value_name = "SECONDS", default_value = "0")]
    duration: u64,
    /// Number of suites to run at once [default: twice the number of CPUs]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZeroUsize>,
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

// Suites start in this order. Those that wait longest or have the most cases come first.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SuiteName {
    /// Scale, edit, suspend and delete workloads, with a scripted kubelet
    Controllers,
    /// Create and update mutated objects of every built-in kind
    Objects,
    /// Place a pod on generated nodes
    Scheduler,
    /// Apply and patch an object as several field managers
    Patches,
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

/// Runs the selected suites, each on its own thread and with its own clusters.
///
/// # Errors
/// If a difference fails the run, or a cluster fails.
pub fn run(options: &Options) -> Result<()> {
    let results = queue::run(&options.suites(), options.jobs(), |name| name.run(options));

    let mut differences = 0;
    let mut errors = Vec::new();
    for result in results {
        match result {
            Ok(count) => differences += count,
            Err(error) => errors.push(error),
        }
    }

    if let Some(last) = errors.pop() {
        for error in errors {
            eprintln!("Error: {}", Message::from_error(&*error).lines());
        }
        return Err(last);
    }
    ensure!(differences == 0, "found {differences} differences from Kubernetes");
    Ok(())
}

impl SuiteName {
    /// Returns the number of differences that fail the run.
    fn run(self, options: &Options) -> Result<usize> {
        match self {
            Self::Controllers => run_suite::<controllers::Controllers>(options),
            Self::Objects => run_suite::<objects::Objects>(options),
            Self::Scheduler => run_suite::<scheduler::Scheduler>(options),
            Self::Patches => run_suite::<patches::Patches>(options),
            Self::Definitions => run_suite::<extensions::Definitions>(options),
            Self::Rules => run_suite::<extensions::Rules>(options),
            Self::Resources => run_suite::<extensions::Resources>(options),
            Self::Admission => run_suite::<extensions::Admission>(options),
            Self::Conversion => run_suite::<extensions::Conversion>(options),
            Self::Certificates => run_suite::<extensions::Certificates>(options),
            Self::Openapi => run_suite::<extensions::OpenApi>(options),
        }
    }
}

fn run_suite<S: Suite>(options: &Options) -> Result<usize> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = if options.replay {
        runtime.block_on(Box::pin(regressions::replay::<S>(options)))
    } else {
        runtime.block_on(Box::pin(search::run::<S>(options)))
    };
    result.with_context(|| format!("failed to run the suite {}", S::NAME))
}

impl Options {
    /// Returns each selected suite once, in the order in which they start.
    fn suites(&self) -> Vec<SuiteName> {
        let all = SuiteName::value_variants().iter().copied();
        all.filter(|name| self.suites.is_empty() || self.suites.contains(name)).collect()
    }

    fn jobs(&self) -> usize {
        let cpus = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        self.jobs.map_or(cpus * SUITES_PER_CPU, NonZeroUsize::get)
    }

    /// How long each suite continues with further seeds, so that all of them together take `--duration`.
    fn duration_per_suite(&self) -> Duration {
        let rounds = self.suites().len().div_ceil(self.jobs());
        Duration::from_secs(self.duration / rounds as u64)
    }

    fn selects(&self, label: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.is_match(label))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn suites_that_cannot_run_at_once_share_the_duration() {
        for (arguments, seconds) in [
            ("--jobs=1 objects", 600),
            ("--jobs=1 objects objects", 600),
            ("--jobs=1 objects rules patches", 200),
            ("--jobs=2 objects rules patches", 300),
            ("--jobs=4 objects rules patches", 600),
            ("--jobs=4", 200),
        ] {
            let line = format!("differential --binary=coracle --duration=600 {arguments}");
            let options = Options::parse_from(line.split(' '));
            assert_eq!(options.duration_per_suite().as_secs(), seconds, "{arguments}");
        }
    }
}
