//! Generates the benchmarks page and its charts from saved results. The prose is in `text/`, where `{NAME}` stands
//! for one of the saved sizes.

mod charts;
mod tables;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

pub use self::tables::tables;
use self::tables::{GROWTH_COLUMNS, quantity};
use crate::format::{integer, number};
use crate::options::Section;
use crate::results::{self, DIRECTORY, End, Growth, Measure, Record, Results};
use crate::statistics::{median, slowdown};

/// The page's path below the output directory.
pub const PATH: &str = "concepts/benchmarks.md";
/// The factor by which a cost that should be constant may rise during growth before it counts as a loss.
const SLOWDOWN_MAX: f64 = 1.5;

/// Writes the page and the charts for all results in `output`.
pub fn write(output: &Path) -> Result<()> {
    let records = load(output)?;
    ensure!(!records.is_empty(), "found no results in {}", output.join(DIRECTORY).display());
    for (path, contents) in render(&records)? {
        results::write(&output.join(path), &contents)?;
    }
    Ok(())
}

fn load(output: &Path) -> Result<Vec<(Section, Record)>> {
    let load = |&section| Ok(Record::load(output, section)?.map(|record| (section, record)));
    Section::value_variants().iter().map(load).filter_map(Result::transpose).collect()
}

/// Returns the paths and contents of the charts, followed by the page.
fn render(records: &[(Section, Record)]) -> Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    let mut figure = |name: &str, description: &str, svg: Option<String>| {
        let Some(svg) = svg else { return String::new() };
        files.push((format!("{DIRECTORY}/{name}.svg"), svg));
        format!("![{description}](../{DIRECTORY}/{name}.svg)\n\n")
    };
    let mut page = format!("{}\n", include_str!("text/introduction.md"));
    page += &figure("summary", "Coracle compared with its peers", charts::ratios(&summary(records))?);
    page += &format!("## Where Coracle loses\n\n{}\n{}", losses(records), include_str!("text/method.md"));
    for (section, record) in records {
        let chart = match &record.results {
            Results::Comparison(comparison) => charts::ratios(&comparison.0.iter().collect::<Vec<_>>())?,
            Results::Growth(runs) => Some(charts::growth(runs)?),
            Results::Soak(soak) => Some(charts::soak(soak)?),
        };
        page += &format!("\n{}\n", text(*section, record));
        if let Some(correction) = &record.correction {
            page += &format!("> **Correction:** {correction}\n\n");
        }
        page += &figure(&section.to_string(), "Chart of the results that follow", chart);
        page += &format!("{}\n{}", tables(&record.results), conditions(*section, record));
    }
    files.push((PATH.to_owned(), page));
    Ok(files)
}

fn text(section: Section, record: &Record) -> String {
    let template = match section {
        Section::Startup => include_str!("text/startup.md"),
        Section::Api => include_str!("text/api.md"),
        Section::Scheduling => include_str!("text/scheduling.md"),
        Section::Pods => include_str!("text/pods.md"),
        Section::Density => include_str!("text/density.md"),
        Section::Http => include_str!("text/http.md"),
        Section::Templates => include_str!("text/templates.md"),
        Section::Waiting => include_str!("text/waiting.md"),
        Section::Growth => include_str!("text/growth.md"),
        Section::Soak => include_str!("text/soak.md"),
    };
    let fill =
        |text: String, (name, size): (_, &usize)| text.replace(&format!("{{{name}}}"), &integer(*size));
    record.sizes.iter().fold(template.to_owned(), fill)
}

fn conditions(section: Section, record: &Record) -> String {
    let versions: Vec<_> =
        record.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
    let mut text = format!("- **Versions:** {}\n- **Machine:** {}\n", versions.join(", "), record.machine);
    if let Some(commit) = &record.commit {
        text += &format!("- **Commit:** `{commit}`\n");
    }
    if !record.missing.is_empty() {
        text += &format!("- **Not measured:** {}\n", record.missing.join(", "));
    }
    text + &format!(
        "- **Samples:** [{section}.json](../{DIRECTORY}/{section}.json), measured on {}\n",
        record.date
    )
}

fn measures(records: &[(Section, Record)]) -> impl Iterator<Item = &Measure> {
    records.iter().flat_map(|(_, record)| match &record.results {
        Results::Comparison(comparison) => &comparison.0[..],
        Results::Growth(_) | Results::Soak(_) => &[],
    })
}

/// The measures that a peer wins, worst first, with the factor by which it wins.
fn lost_measures(records: &[(Section, Record)]) -> Vec<(&Measure, f64)> {
    let factors = measures(records).filter_map(|measure| Some((measure, 1.0 / measure.advantage()?)));
    let mut lost: Vec<_> = factors.filter(|(_, factor)| *factor > 1.0).collect();
    lost.sort_by(|a, b| b.1.total_cmp(&a.1));
    lost
}

/// The measures in the summary chart. Coracle's worst result is always among them.
fn summary(records: &[(Section, Record)]) -> Vec<&Measure> {
    let worst = lost_measures(records).first().map(|(measure, _)| &measure.name);
    measures(records).filter(|measure| measure.in_summary || Some(&measure.name) == worst).collect()
}

fn losses(records: &[(Section, Record)]) -> String {
    let mut losses = Vec::new();
    for (measure, factor) in lost_measures(records) {
        let Some(peer) = &measure.peer else { continue };
        let caveat = if measure.ranges_overlap() { " The ranges overlap." } else { "" };
        let [ours, theirs] =
            [&measure.coracle, &peer.samples].map(|samples| quantity(median(samples), measure.unit));
        let name = &measure.name;
        let factor = number(factor);
        let peer = &peer.name;
        losses.push(format!("{name}: {factor}× worse than {peer} ({ours} against {theirs}).{caveat}"));
    }
    for (_, record) in records {
        match &record.results {
            Results::Comparison(_) => {}
            Results::Growth(runs) => losses.extend(runs.iter().flat_map(growth_losses)),
            Results::Soak(soak) => losses.extend(soak.failures()),
        }
    }
    if losses.is_empty() {
        return "No peer beat Coracle in the measurements on this page.\n".to_owned();
    }
    losses.iter().map(|loss| format!("- {}\n", loss.lines().next().unwrap_or_default())).collect()
}

fn growth_losses(run: &Growth) -> Vec<String> {
    let mut losses = Vec::from_iter((run.end != End::Target).then(|| run.outcome()));
    for column in GROWTH_COLUMNS.iter().filter(|column| column.is_constant_cost) {
        let values: Vec<_> = run.steps.iter().map(column.value).collect();
        if let Some(factor) = slowdown(&values).filter(|factor| *factor > SLOWDOWN_MAX) {
            let store = &run.store;
            let label = column.label;
            let factor = number(factor);
            losses.push(format!(
                "{store}: {label} is {factor}× higher in the last third of the growth than in the first."
            ));
        }
    }
    losses
}
