//! The command line, and the workload sizes that it selects.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;

/// Compare Coracle with the peers on PATH, and generate the benchmarks page.
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
pub struct Options {
    /// Sections to measure. Default: all except `templates`, `waiting`, and `soak`. `--quick` adds `soak`
    #[arg(value_name = "SECTION")]
    sections: Vec<Section>,
    /// Coracle binary to measure, instead of building one
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// Another Coracle binary to compare with, labeled with its file name (repeatable)
    #[arg(long, value_name = "PATH")]
    pub(crate) baseline: Vec<PathBuf>,
    /// Ignore the peers on PATH
    #[arg(long)]
    pub(crate) no_peers: bool,
    /// Use tiny sizes, to check that the benchmarks work
    #[arg(long)]
    quick: bool,
    /// Number of times that each comparison is measured. Default: 3, or 1 with `--quick`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Time limit of `growth`, for both stores together
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    growth_minutes: u16,
    /// Duration of `soak`. Runs shorter than 30 minutes are not judged. Default: 45, or 0 with `--quick`
    #[arg(long, value_name = "N")]
    soak_minutes: Option<u16>,
    /// Directory for the results and the page. Default: `docs`, or `target/bench` with `--quick`
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Generate the page from the saved results without measuring
    #[arg(long, conflicts_with_all = ["sections", "binary", "baseline"])]
    pub(crate) render: bool,
}

impl Options {
    pub(crate) fn sections(&self) -> Vec<Section> {
        if !self.sections.is_empty() {
            return self.sections.clone();
        }
        let is_default = |section: &Section| match section {
            Section::Templates | Section::Waiting => false,
            Section::Soak => self.quick,
            _ => true,
        };
        Section::value_variants().iter().copied().filter(is_default).collect()
    }

    pub(crate) fn output(&self) -> PathBuf {
        self.output.clone().unwrap_or_else(|| if self.quick { "target/bench" } else { "docs" }.into())
    }

    pub(crate) fn sizes(&self) -> Sizes {
        let size = |full, quick| if self.quick { quick } else { full };
        Sizes {
            rounds: self.rounds.map_or(size(3, 1), usize::from),
            tick_ms: size(1000, 20),
            in_flight: size(32, 4),
            turns: size(3, 1),
            config_maps: size(500, 10),
            api_pods: size(1200, 6),
            watchers: size(200, 10),
            update_bursts: size(40, 1),
            nodes: size(1000, 6),
            scheduled_pods: size(1500, 6),
            single_pods: size(30, 2),
            burst_pods: size(500, 4),
            wasmtime_processes: size(50, 4),
            applications: size(1000, 2),
            cold_starts: size(20, 1),
            small_file_kb: 4,
            large_file_kb: 1000,
            waiting_clients: 200,
            waiting_ms: 500,
            growth_nodes: size(5000, 3),
            growth_pods: size(150_000, 12),
            growth_step: size(5000, 6),
            growth_replicas: size(100, 3),
            growth_minutes: self.growth_minutes.into(),
            soak_minutes: self.soak_minutes.map_or(size(45, 0), usize::from),
        }
    }
}

/// A part of the page that is measured and saved separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Section {
    /// Startup time, and idle memory and CPU
    Startup,
    /// CPU time of API requests, lists, and watches
    Api,
    /// Scheduling throughput
    Scheduling,
    /// Pod startup and density
    Pods,
    /// The cost of many distinct applications that are scaled to zero
    Density,
    /// HTTP serving, static files, and cold starts
    Http,
    /// The application templates and their usual hosts
    Templates,
    /// Python and JavaScript applications whose requests wait, and their usual hosts
    Waiting,
    /// Growth toward 150,000 pods on 5,000 fake nodes
    Growth,
    /// Resource use under churn, traffic, and faults
    Soak,
}

impl fmt::Display for Section {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Workload sizes. They are saved with the results, and the page's text refers to them by name.
#[derive(Serialize)]
pub(crate) struct Sizes {
    pub rounds: usize,
    /// The unit of all deliberate waits: a second, except in quick runs.
    pub tick_ms: usize,
    /// Concurrent requests.
    pub in_flight: usize,
    /// How often the contenders alternate within one measurement.
    pub turns: usize,
    pub config_maps: usize,
    /// Pods created in each format.
    pub api_pods: usize,
    pub watchers: usize,
    pub update_bursts: usize,
    pub nodes: usize,
    pub scheduled_pods: usize,
    pub single_pods: usize,
    pub burst_pods: usize,
    pub wasmtime_processes: usize,
    pub applications: usize,
    pub cold_starts: usize,
    pub small_file_kb: usize,
    pub large_file_kb: usize,
    pub waiting_clients: usize,
    /// How long a waiting application delays each response.
    pub waiting_ms: usize,
    pub growth_nodes: usize,
    pub growth_pods: usize,
    pub growth_step: usize,
    pub growth_replicas: usize,
    pub growth_minutes: usize,
    pub soak_minutes: usize,
}

impl Sizes {
    pub fn ticks(&self, count: f64) -> Duration {
        Duration::from_secs_f64(count * self.tick_ms as f64 / 1e3)
    }
}
