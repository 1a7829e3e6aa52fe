//! Generates the tables in `docs/reference/metrics.md` from the metric definitions, and checks that the page and the
//! files in `packaging/monitoring` agree with those definitions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use coracle_metrics::{Definition, Kind, OVERFLOW_LABEL, SERIES_MAX};
use serde_json::Value;

const UPDATE_COMMAND: &str = "UPDATE_METRICS_REFERENCE=1 cargo test --workspace --lib metrics_reference";
const REFERENCE: &str = "docs/reference/metrics.md";
/// The start of the generated part of the reference, which extends to the end of the page.
const MARKER: &str = "<!-- The rest of this page is generated";

/// As in Kubernetes, these have fewer labels in `/metrics/resource` than in `/metrics/cadvisor`.
const DIFFER_BY_ENDPOINT: [&str; 3] = [
    "container_cpu_usage_seconds_total",
    "container_memory_working_set_bytes",
    "container_start_time_seconds",
];

/// A section of the reference: its title, its introduction, and the metrics of one crate.
type Section = (&'static str, &'static str, &'static [&'static [Definition]]);

const SECTIONS: &[Section] = &[
    ("Process", "In every `/metrics` response.", coracle_metrics::METRICS),
    ("API server", "Job `kube-apiserver`.", coracle_apiserver::METRICS),
    ("Backups", "Job `kube-apiserver`.", coracle_backup_service::METRICS),
    ("Devices", "Job `kube-apiserver`.", coracle_server::METRICS),
    ("Certificates", "Jobs `kube-apiserver` and `kubelet`.", coracle_bootstrap::METRICS),
    ("Embedded store", "Job `etcd`.", coracle_store::METRICS),
    ("Scheduler", "Job `kube-scheduler`.", coracle_scheduler::METRICS),
    ("Controllers", "Job `kube-controller-manager`.", coracle_controllers::METRICS),
    ("API clients and work queues", "In the job of the component that uses them.", coracle_client::METRICS),
    ("Objects", "Job `kube-state-metrics`.", coracle_objectmetrics::METRICS),
    (
        "Kubelet",
        "Jobs `kubelet`, `cadvisor`, `kubelet-probes`, and `kubelet-resource`.",
        coracle_kubelet::METRICS,
    ),
    ("Runtime", "Job `kubelet`.", coracle_cri_server::METRICS),
    (
        "Gateway",
        "Job `kubelet`. Unlike in ingress-nginx, there are no `host`, `path`, or `method` labels, and `kind`\n\
         distinguishes Ingresses from HTTPRoutes. TLSRoutes have no metrics.",
        coracle_gateway::METRICS,
    ),
    ("Trace and log export", "Job `kubelet`.", coracle_telemetry::METRICS),
    ("Service proxy", "Job `kube-proxy`.", coracle_kube_proxy::METRICS),
];

#[test]
fn metrics_reference_is_up_to_date() {
    let page = read(REFERENCE);
    let (written, _) = page.split_once(MARKER).unwrap();
    let expected = format!("{written}{}", render());
    if std::env::var_os("UPDATE_METRICS_REFERENCE").is_some() {
        std::fs::write(path(REFERENCE), &expected).unwrap();
    }
    assert!(read(REFERENCE) == expected, "{REFERENCE} is out of date; run `{UPDATE_COMMAND}`");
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
    assert_eq!(defining.len(), SECTIONS.len(), "add a section for each of {defining:#?}");
}

#[test]
fn reference_states_the_series_limit_and_omits_no_exported_metric() {
    let page = read(REFERENCE);
    let (written, _) = page.split_once(MARKER).unwrap();
    let limit = format!("{},{:03} series", SERIES_MAX / 1000, SERIES_MAX % 1000);
    assert!(written.contains(&limit) && written.contains(&format!("`{OVERFLOW_LABEL}`")));

    let (_, omitted) = written.split_once("## Omitted metrics").unwrap();
    let cells = omitted.lines().filter(|row| row.starts_with("| `")).filter_map(|row| row.split('|').nth(1));
    for pattern in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        let pattern = glob::Pattern::new(pattern).unwrap();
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

fn render() -> String {
    let mut page = format!("{MARKER}. To update, run: {UPDATE_COMMAND} -->\n");
    for (title, introduction, sets) in SECTIONS {
        let mut rows: Vec<_> = sets.iter().copied().flatten().map(row).collect();
        rows.sort();
        rows.dedup();
        page += &format!(
            "\n## {title}\n\n{introduction}\n\n| Metric | Type | Labels | Description |\n|---|---|---|---|\n"
        );
        page.extend(rows);
    }
    page
}

fn row(definition: &Definition) -> String {
    let kind = match definition.kind {
        Kind::Counter => "Counter",
        Kind::Gauge => "Gauge",
        Kind::Histogram => "Histogram",
    };
    let labels: Vec<_> = definition.labels.iter().map(|label| format!("`{label}`")).collect();
    let help = definition.help().replace('|', "\\|");
    format!("| `{}` | {kind} | {} | {help} |\n", definition.name, labels.join(", "))
}

fn definitions() -> impl Iterator<Item = &'static Definition> {
    SECTIONS.iter().flat_map(|(_, _, sets)| sets.iter().copied().flatten())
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
