//! Checks that `docs/reference/metrics.md`, the recorded metric names, and the files in `packaging/monitoring` agree
//! with the metric definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use coracle_metrics::{Definition, Kind, OVERFLOW_LABEL, SERIES_MAX};
use glob::Pattern;
use serde_json::Value;

const UPDATE_COMMAND: &str = "UPDATE_METRICS_REFERENCE=1 cargo test --workspace --lib metrics_reference";
const REFERENCE: &str = "docs/reference/metrics.md";
const OMITTED_HEADING: &str = "## Omitted metrics";
/// Records the name, type, and labels of every metric, so that a change to one of them cannot go unnoticed.
const NAMES: &str = "crates/cli/coracle/src/metric_names.txt";

/// As in Kubernetes, these have fewer labels in `/metrics/resource` than in `/metrics/cadvisor`.
const DIFFER_BY_ENDPOINT: [&str; 3] = [
    "container_cpu_usage_seconds_total",
    "container_memory_working_set_bytes",
    "container_start_time_seconds",
];

/// The metrics of each crate that defines some.
const CRATES: &[&[&[Definition]]] = &[
    coracle_apiserver::METRICS,
    coracle_backup_service::METRICS,
    coracle_bootstrap::METRICS,
    coracle_client::METRICS,
    coracle_controllers::METRICS,
    coracle_cri_server::METRICS,
    coracle_gateway::METRICS,
    coracle_kube_proxy::METRICS,
    coracle_kubelet::METRICS,
    coracle_metrics::METRICS,
    coracle_objectmetrics::METRICS,
    coracle_scheduler::METRICS,
    coracle_server::METRICS,
    coracle_store::METRICS,
    coracle_telemetry::METRICS,
];

#[test]
fn names_types_and_labels_are_unchanged() {
    let expected = render_names();
    if std::env::var_os("UPDATE_METRICS_REFERENCE").is_some() {
        std::fs::write(path(NAMES), &expected).unwrap();
    }
    assert!(
        read(NAMES) == expected,
        "the metrics differ from {NAMES}; if that is intended, run `{UPDATE_COMMAND}`"
    );
}

#[test]
fn reference_covers_every_crate_with_metrics() {
    let children = |directory| std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let groups = children(path("crates")).filter(|group| group.is_dir());
    let roots = groups.flat_map(children).map(|directory| directory.join("src/lib.rs"));
    let defining: Vec<_> = roots
        .filter(|root| {
            root.exists() && std::fs::read_to_string(root).unwrap().contains("\npub const METRICS:")
        })
        .collect();
    assert_eq!(defining.len(), CRATES.len(), "CRATES must list each of {defining:#?}");
}

#[test]
fn reference_lists_the_family_of_every_metric() {
    let page = read(REFERENCE);
    let (exported, _) = page.split_once(OMITTED_HEADING).unwrap();
    let families = table_patterns(exported);

    for definition in definitions() {
        let name = definition.name;
        assert!(families.iter().any(|family| family.matches(name)), "{REFERENCE} has no row for {name}");
    }
    for family in &families {
        assert!(
            definitions().any(|definition| family.matches(definition.name)),
            "no metric matches {family}"
        );
    }
}

#[test]
fn reference_states_the_series_limit_and_omits_no_exported_metric() {
    let page = read(REFERENCE);
    let limit = format!("{},{:03} series", SERIES_MAX / 1000, SERIES_MAX % 1000);
    assert!(page.contains(&limit) && page.contains(&format!("`{OVERFLOW_LABEL}`")));

    let (_, omitted) = page.split_once(OMITTED_HEADING).unwrap();
    for pattern in table_patterns(omitted) {
        let exported = definitions().find(|definition| pattern.matches(definition.name));
        assert_eq!(exported.map(|definition| definition.name), None, "{pattern} is listed as omitted");
    }
}

#[test]
fn definitions_of_one_name_agree() {
    let mut shapes = BTreeMap::new();
    for definition in definitions().filter(|definition| !DIFFER_BY_ENDPOINT.contains(&definition.name)) {
        let shape = (definition.kind, definition.labels, definition.buckets);
        let first = *shapes.entry(definition.name).or_insert(shape);
        assert_eq!(first, shape, "{}", definition.name);
    }
}

#[test]
fn alerts_and_dashboard_use_defined_metrics_and_labels() {
    let dashboard: Value = serde_json::from_str(&read("packaging/monitoring/dashboard.json")).unwrap();
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let rules = alert_rules();
    for query in targets.chain(&rules).map(|item| item["expr"].as_str().unwrap()) {
        // Every selector has braces, because it names a job.
        let selectors: Vec<_> = query.split('}').filter_map(|part| part.split_once('{')).collect();
        assert!(!selectors.is_empty(), "{query}");
        for (before, matchers) in selectors {
            let name = before.rsplit([' ', '(', '\n']).next().unwrap();
            let labels = labels_of(name).unwrap_or_else(|| panic!("{name} is not defined"));
            assert!(matchers.starts_with("job="), "{query}");
            for label in matchers.split(", ").filter_map(|matcher| matcher.split(['=', '!']).next()) {
                assert!(
                    labels.contains(&label) || ["job", "node"].contains(&label),
                    "{name} has no label {label}"
                );
            }
        }
    }
}

#[test]
fn every_alert_links_to_its_runbook() {
    let rules = alert_rules();
    let alerts: Vec<_> = rules.iter().map(|rule| rule["alert"].as_str().unwrap()).collect();
    let page = read("docs/operations/alerts.md");
    assert_eq!(page.lines().filter_map(|line| line.strip_prefix("### ")).collect::<Vec<_>>(), alerts);
    for (rule, alert) in rules.iter().zip(alerts) {
        let url = rule["annotations"]["runbook_url"].as_str().unwrap();
        assert_eq!(url, format!("docs/operations/alerts.md#{}", alert.to_lowercase()));
    }
}

fn render_names() -> String {
    let mut text = format!(
        "# The name, type, and labels of every metric. Dashboards and alerts depend on them.\n\
         # After you add a metric, run: {UPDATE_COMMAND}\n"
    );
    let lines: BTreeSet<_> = definitions().map(names_line).collect();
    text.extend(lines);
    text
}

fn names_line(definition: &Definition) -> String {
    let kind = match definition.kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Histogram => "histogram",
    };
    let mut labels = definition.labels.to_vec();
    labels.sort_unstable();

    let mut words = vec![definition.name, kind];
    words.extend(labels);
    words.join(" ") + "\n"
}

/// Returns the metric names and patterns in the first column of the tables in `text`.
fn table_patterns(text: &str) -> Vec<Pattern> {
    let cells = text.lines().filter(|row| row.starts_with("| `")).filter_map(|row| row.split('|').nth(1));
    let patterns = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    patterns.map(|pattern| Pattern::new(pattern).unwrap()).collect()
}

fn definitions() -> impl Iterator<Item = &'static Definition> {
    CRATES.iter().flat_map(|sets| sets.iter().copied().flatten())
}

/// The labels of a series name in a query; `None` if no metric has such a series.
fn labels_of(series: &str) -> Option<&'static [&'static str]> {
    if series == "up" {
        return Some(&[]);
    }
    let has_series = |definition: &&Definition| match definition.kind {
        Kind::Histogram => {
            matches!(series.strip_prefix(definition.name), Some("_bucket" | "_count" | "_sum"))
        }
        Kind::Counter | Kind::Gauge => series == definition.name,
    };
    definitions().find(has_series).map(|definition| definition.labels)
}

fn alert_rules() -> Vec<Value> {
    let file: Value = serde_saphyr::from_str(&read("packaging/monitoring/alerts.yml")).unwrap();
    items(&file["groups"]).flat_map(|group| items(&group["rules"])).cloned().collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn read(file: &str) -> String {
    std::fs::read_to_string(path(file)).unwrap()
}

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(file)
}
