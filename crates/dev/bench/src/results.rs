//! Measured samples, their JSON files, and the conclusions that follow from them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::format::integer;
use crate::options::Section;
use crate::statistics::{self, JUDGED_MINUTES_MIN, Trend, WARM_UP_MINUTES, median, percentile};

/// The directory for results and charts, below the output directory.
pub const DIRECTORY: &str = "benchmarks";
/// The share of a soak activity's attempts that must succeed. Injected faults fail some.
const SUCCESS_RATE_MIN: f64 = 0.9;

/// The results of a section and the conditions under which they were measured.
#[derive(Serialize, Deserialize)]
pub struct Record {
    pub date: String,
    pub machine: String,
    /// The commit that the measured binary reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    pub versions: BTreeMap<String, String>,
    /// Peers that were left out.
    pub missing: Vec<String>,
    /// Explains results that were later found to be wrong. It is added by hand, and the next measurement drops it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correction: Option<String>,
    pub sizes: BTreeMap<String, usize>,
    pub results: Results,
}

impl Record {
    /// Returns `None` if the section was never measured.
    pub fn load(output: &Path, section: Section) -> Result<Option<Self>> {
        let path = Self::path(output, section);
        let failed = || format!("failed to read {}", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes.with_context(failed)?).with_context(failed),
        }
    }

    pub fn save(&self, output: &Path, section: Section) -> Result<()> {
        // The soak's thousands of samples would take four lines each.
        let json = if section == Section::Soak {
            serde_json::to_string(self)
        } else {
            serde_json::to_string_pretty(self)
        };
        write(&Self::path(output, section), &(json? + "\n"))
    }

    fn path(output: &Path, section: Section) -> PathBuf {
        output.join(DIRECTORY).join(format!("{section}.json"))
    }
}

/// Writes a file, and creates its directory if necessary.
pub fn write(path: &Path, contents: &str) -> Result<()> {
    let written =
        path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, contents));
    written.with_context(|| format!("failed to write {}", path.display()))
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Results {
    Comparison(Comparison),
    Growth(Vec<Growth>),
    Soak(Soak),
}

impl Results {
    /// Describes what makes the command fail. Losing a comparison does not.
    pub fn failures(&self) -> Vec<String> {
        match self {
            Self::Comparison(_) => Vec::new(),
            Self::Growth(runs) => {
                runs.iter().filter(|run| matches!(run.end, End::Error(_))).map(Growth::outcome).collect()
            }
            Self::Soak(soak) => soak.failures(),
        }
    }
}

/// What a sample was measured on.
#[derive(Clone, PartialEq, Eq)]
pub enum Subject {
    Coracle,
    Baseline(String),
    Peer(&'static str),
}

impl Subject {
    pub const KUBERNETES: Self = Self::Peer("Kubernetes");
    pub const WASMTIME: Self = Self::Peer("wasmtime serve");
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coracle => formatter.write_str("Coracle"),
            Self::Baseline(name) => write!(formatter, "Coracle ({name})"),
            Self::Peer(name) => formatter.write_str(name),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Microseconds,
    Milliseconds,
    Kilobytes,
    Megabytes,
    PercentOfCore,
    /// The only unit of which more is better.
    PerSecond,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Comparison(pub Vec<Measure>);

impl Comparison {
    /// Adds one round's sample.
    pub fn add(&mut self, subject: &Subject, name: &str, unit: Unit, value: f64) {
        let index = self.0.iter().position(|measure| measure.name == name).unwrap_or_else(|| {
            let (coracle, baselines) = Default::default();
            self.0.push(Measure {
                name: name.to_owned(),
                unit,
                in_summary: false,
                coracle,
                peer: None,
                baselines,
            });
            self.0.len() - 1
        });
        let measure = &mut self.0[index];
        let samples = match subject {
            Subject::Coracle => &mut measure.coracle,
            Subject::Baseline(_) => measure.baselines.entry(subject.to_string()).or_default(),
            Subject::Peer(name) => {
                &mut measure
                    .peer
                    .get_or_insert_with(|| Peer { name: (*name).to_owned(), samples: Vec::new() })
                    .samples
            }
        };
        samples.push(rounded(value));
    }

    /// Completes the comparison, with the named measures in the summary chart.
    pub fn summarized_by(mut self, names: &[&str]) -> Result<Results> {
        for name in names {
            let measure = self.0.iter_mut().find(|measure| measure.name == *name);
            measure.with_context(|| format!("{name:?} was not measured"))?.in_summary = true;
        }
        Ok(Results::Comparison(self))
    }
}

/// One quantity, with a sample per round for each contender.
#[derive(Serialize, Deserialize)]
pub struct Measure {
    pub name: String,
    pub unit: Unit,
    pub in_summary: bool,
    pub coracle: Vec<f64>,
    pub peer: Option<Peer>,
    pub baselines: BTreeMap<String, Vec<f64>>,
}

#[derive(Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    pub samples: Vec<f64>,
}

impl Measure {
    /// How many times better Coracle's median is than the peer's. `None` unless both are positive.
    pub fn advantage(&self) -> Option<f64> {
        let ours = median(&self.coracle);
        let theirs = median(&self.peer.as_ref()?.samples);
        let ratio = if self.unit == Unit::PerSecond { ours / theirs } else { theirs / ours };
        (ours > 0.0 && theirs > 0.0).then_some(ratio)
    }

    /// Whether the ranges of Coracle's and the peer's samples overlap, in which case neither clearly wins.
    pub fn ranges_overlap(&self) -> bool {
        let reaches = |a: &[f64], b: &[f64]| percentile(a, 100.0) >= percentile(b, 0.0);
        let overlaps =
            |peer: &Peer| reaches(&self.coracle, &peer.samples) && reaches(&peer.samples, &self.coracle);
        self.peer.as_ref().is_some_and(overlaps)
    }
}

/// A cluster that grew on one kind of store.
#[derive(Serialize, Deserialize)]
pub struct Growth {
    pub store: String,
    /// The percentage of a core that the cluster used before its first pod. `None` if the run ended earlier.
    pub idle_cpu_percent: Option<f64>,
    pub steps: Vec<Step>,
    pub end: End,
}

#[derive(Serialize, Deserialize)]
pub struct Step {
    /// Ready pods at the end of the step.
    pub pods: usize,
    pub pods_per_second: f64,
    pub cpu_ms_per_pod: f64,
    pub memory_mb: f64,
    pub namespace_list_ms: f64,
    pub first_page_ms: f64,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    Target,
    TimeLimit,
    MemoryLimit,
    Error(String),
}

impl Growth {
    pub fn outcome(&self) -> String {
        let store = &self.store;
        let pods = integer(self.steps.last().map_or(0, |step| step.pods));
        match &self.end {
            End::Target => format!("{store}: reached {pods} pods."),
            End::TimeLimit => format!("{store}: reached the time limit after {pods} pods."),
            End::MemoryLimit => format!("{store}: ran low on memory after {pods} pods."),
            End::Error(error) => format!("{store}: failed after {pods} pods: {error}"),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Soak {
    pub minutes: f64,
    pub series: Vec<Series>,
    pub activities: BTreeMap<String, Attempts>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Attempts {
    pub succeeded: u32,
    pub failed: u32,
}

impl Soak {
    pub fn is_judged(&self) -> bool {
        self.minutes >= JUDGED_MINUTES_MIN
    }

    pub fn add(&mut self, process: &str, resource: Resource, minute: f64, value: f64) {
        let sample = (rounded(minute), rounded(value));
        match self.series.iter_mut().find(|series| series.process == process && series.resource == resource) {
            Some(series) => series.samples.push(sample),
            None => self.series.push(Series { process: process.to_owned(), resource, samples: vec![sample] }),
        }
    }

    /// Flat resource use proves nothing unless the load ran, so that is checked too.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, &Attempts { succeeded, failed }) in &self.activities {
            let is_unreliable = f64::from(succeeded) < SUCCESS_RATE_MIN * f64::from(succeeded + failed);
            if succeeded == 0 || (self.is_judged() && is_unreliable) {
                failures.push(format!("{name}: {succeeded} attempts succeeded and {failed} failed."));
            }
        }
        for series in self.series.iter().filter(|series| self.is_judged() && !series.is_flat()) {
            failures.push(format!("{} of {} is not flat.", series.resource.label(), series.process));
        }
        failures
    }
}

/// One resource of one process over time.
#[derive(Serialize, Deserialize)]
pub struct Series {
    pub process: String,
    pub resource: Resource,
    /// Minutes since the start, and values.
    pub samples: Vec<(f64, f64)>,
}

impl Series {
    /// The trend after the warm-up.
    pub fn trend(&self) -> Option<Trend> {
        let judged = self.samples.iter().filter(|(minute, _)| *minute >= WARM_UP_MINUTES);
        statistics::trend(&judged.map(|(_, value)| *value).collect::<Vec<_>>())
    }

    pub fn is_flat(&self) -> bool {
        self.trend().is_some_and(|trend| trend.rise <= self.resource.tolerance(trend.level))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    Memory,
    Descriptors,
    Threads,
    Disk,
    MetricSeries,
}

impl Resource {
    pub const ALL: [Self; 5] =
        [Self::Memory, Self::Descriptors, Self::Threads, Self::Disk, Self::MetricSeries];

    pub fn label(self) -> &'static str {
        match self {
            Self::Memory => "Anonymous memory (MB)",
            Self::Descriptors => "File descriptor count",
            Self::Threads => "Thread count",
            Self::Disk => "Disk use (MB)",
            Self::MetricSeries => "Metric series count",
        }
    }

    /// The largest rise from `level` that counts as flat: a share of the level, plus a constant for what is
    /// allocated in steps.
    pub fn tolerance(self, level: f64) -> f64 {
        match self {
            Self::Memory | Self::Threads => 0.05 * level + 2.0,
            Self::Descriptors => 0.05 * level + 4.0,
            Self::Disk => 0.1 * level + 2.0,
            Self::MetricSeries => 0.02 * level + 20.0,
        }
    }
}

/// Drops digits that would only make the files longer.
pub fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
