//! Markdown tables of results, for the page and the terminal.

use std::collections::BTreeSet;

use crate::format::{integer, number};
use crate::results::{Comparison, Growth, Measure, Results, Soak, Step, Unit};
use crate::statistics::{JUDGED_MINUTES_MIN, median, percentile};

/// The most rows in a growth table. The chart shows every step.
const GROWTH_ROWS_MAX: usize = 6;

pub struct GrowthColumn {
    pub label: &'static str,
    pub value: fn(&Step) -> f64,
    /// Whether the value is a cost that should not depend on the cluster's size.
    pub is_constant_cost: bool,
}

pub const GROWTH_COLUMNS: [GrowthColumn; 5] = [
    GrowthColumn { label: "Pods per second", value: |step| step.pods_per_second, is_constant_cost: false },
    GrowthColumn { label: "CPU per pod (ms)", value: |step| step.cpu_ms_per_pod, is_constant_cost: true },
    GrowthColumn { label: "Memory (MB)", value: |step| step.memory_mb, is_constant_cost: false },
    GrowthColumn {
        label: "Namespace list (ms)",
        value: |step| step.namespace_list_ms,
        is_constant_cost: true,
    },
    GrowthColumn { label: "First page (ms)", value: |step| step.first_page_ms, is_constant_cost: true },
];

pub fn tables(results: &Results) -> String {
    match results {
        Results::Comparison(results) => comparison(results),
        Results::Growth(runs) => runs.iter().map(growth).collect::<Vec<_>>().join("\n"),
        Results::Soak(results) => soak(results),
    }
}

fn comparison(Comparison(measures): &Comparison) -> String {
    let peers: BTreeSet<_> =
        measures.iter().filter_map(|measure| Some(measure.peer.as_ref()?.name.as_str())).collect();
    let baselines: BTreeSet<_> = measures.iter().flat_map(|measure| measure.baselines.keys()).collect();
    let mut header = vec!["Measure", "Coracle"];
    if let Some(peer) = peers.first() {
        header.extend([if peers.len() == 1 { peer } else { "Peer" }, "Coracle is"]);
    }
    header.extend(baselines.iter().flat_map(|name| [name.as_str(), "Change"]));
    let row = |measure: &Measure| {
        let mut cells = vec![measure.name.clone(), spread(&measure.coracle, measure.unit)];
        if !peers.is_empty() {
            let peer = measure.peer.as_ref().map(|peer| {
                let label = if peers.len() == 1 { String::new() } else { format!("{}: ", peer.name) };
                label + &spread(&peer.samples, measure.unit)
            });
            cells.extend([peer, verdict(measure)].map(Option::unwrap_or_default));
        }
        for samples in measure.baselines.values() {
            let change = (median(&measure.coracle) / median(samples) - 1.0) * 100.0;
            cells.extend([spread(samples, measure.unit), format!("{change:+.1}%")]);
        }
        cells
    };
    table(&header, measures.iter().map(row))
}

fn growth(run: &Growth) -> String {
    let Some(idle_percent) = run.idle_cpu_percent else { return run.outcome() + "\n" };
    let labels = GROWTH_COLUMNS.iter().map(|column| column.label);
    let header: Vec<_> = ["Pods"].into_iter().chain(labels).chain(["Idle CPU per pod (ms)"]).collect();
    let count = run.steps.len();
    let stride = run.steps.len().div_ceil(GROWTH_ROWS_MAX);
    let shown = (1..).zip(&run.steps).filter(|(nth, _)| *nth == 1 || *nth == count || nth % stride == 0);
    let rows = shown.map(|(_, step)| {
        let values = GROWTH_COLUMNS.iter().map(|column| number((column.value)(step)));
        let idle_ms = idle_percent / 100.0 * 1e3 / step.pods_per_second;
        [integer(step.pods)].into_iter().chain(values).chain([number(idle_ms)]).collect()
    });
    let idle = quantity(idle_percent, Unit::PercentOfCore);
    format!("{} Without pods, the cluster used {idle}.\n\n{}", run.outcome(), table(&header, rows))
}

fn soak(soak: &Soak) -> String {
    let activities = soak.activities.iter().map(|(name, attempts)| {
        vec![name.clone(), integer(attempts.succeeded as usize), integer(attempts.failed as usize)]
    });
    let activities = table(&["Activity", "Succeeded", "Failed"], activities);
    if !soak.is_judged() {
        return format!(
            "{activities}\nThe run was shorter than {JUDGED_MINUTES_MIN} minutes, so it was not judged.\n"
        );
    }
    let rows = soak.series.iter().map(|series| {
        let values = series
            .trend()
            .map(|trend| [trend.level, trend.rise, series.resource.tolerance(trend.level)].map(number));
        let result = if series.is_flat() { "Flat" } else { "**Not flat**" };
        let names = [series.process.clone(), series.resource.label().to_owned()];
        names.into_iter().chain(values.unwrap_or_default()).chain([result.to_owned()]).collect()
    });
    format!("{}\n{activities}", table(&["Process", "Resource", "Level", "Rise", "Tolerance", "Result"], rows))
}

fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(header.len()));
    rows.fold(head, |table, cells| table + "| " + &cells.join(" | ") + " |\n")
}

/// The median of the rounds, and their range if there are several.
fn spread(samples: &[f64], unit: Unit) -> String {
    let median = quantity(median(samples), unit);
    let [low, high] = [0.0, 100.0].map(|percent| number(percentile(samples, percent)));
    if samples.len() > 1 { format!("{median} ({low}–{high})") } else { median }
}

/// How Coracle compares with the peer, if there is one.
pub fn verdict(measure: &Measure) -> Option<String> {
    Some(match measure.advantage()? {
        _ if measure.ranges_overlap() => "similar".to_owned(),
        advantage @ 1.0.. => format!("{}× better", number(advantage)),
        advantage => format!("{}× worse", number(1.0 / advantage)),
    })
}

pub fn quantity(value: f64, unit: Unit) -> String {
    let suffix = match unit {
        Unit::Microseconds => " µs",
        Unit::Milliseconds => " ms",
        Unit::Kilobytes => " KB",
        Unit::Megabytes => " MB",
        Unit::PercentOfCore => "% of a core",
        Unit::PerSecond => "/s",
    };
    number(value) + suffix
}
