//! Tests of the conclusions that the page draws from results.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::collections::BTreeMap;

use super::*;
use crate::results::{Attempts, Comparison, Resource, Soak, Step, Subject, Unit};

/// Saves the results, and returns a function that reads the generated files.
fn generate(sections: Vec<(Section, Results)>) -> impl Fn(&str) -> String {
    let dir = tempfile::tempdir().unwrap();
    for (section, results) in sections {
        let record = Record {
            date: "2027-01-02".into(),
            machine: "a machine".into(),
            commit: Some("0123abcd".into()),
            versions: BTreeMap::from([("etcd".into(), "3.6.0".into())]),
            missing: vec!["nginx".into()],
            correction: Some("A row is withdrawn.".into()),
            sizes: BTreeMap::from([("config_maps".into(), 1500)]),
            results,
        };
        record.save(dir.path(), section).unwrap();
        write(dir.path()).unwrap();
    }
    move |path| std::fs::read_to_string(dir.path().join(path)).unwrap()
}

fn listed_losses(page: &str) -> Vec<&str> {
    let section = page.split("\n## ").find(|section| section.starts_with("Where Coracle loses")).unwrap();
    section.lines().filter_map(|line| line.strip_prefix("- ")).collect()
}

#[test]
fn comparison_reports_wins_losses_and_baselines() {
    let mut comparison = Comparison::default();
    for (name, unit, ours, theirs) in [
        ("Cheap", Unit::Microseconds, [10.0, 11.0, 90.0], [150.0, 165.0, 1700.0]),
        ("Close", Unit::Megabytes, [9.0, 11.0, 12.0], [8.0, 10.0, 11.0]),
        ("Noisy", Unit::Megabytes, [8.0, 9.0, 12.0], [10.0; 3]),
        ("Slow", Unit::PerSecond, [100.0; 3], [400.0; 3]),
    ] {
        for (ours, theirs) in ours.into_iter().zip(theirs) {
            comparison.add(&Subject::Coracle, name, unit, ours);
            comparison.add(&Subject::KUBERNETES, name, unit, theirs);
        }
        comparison.add(&Subject::Baseline("old".into()), name, unit, 22.0);
    }
    let read = generate(vec![(Section::Api, comparison.summarized_by(&["Cheap"]).unwrap())]);
    let page = read(PATH);
    let summary = read("benchmarks/summary.svg");
    for expected in [
        "| Measure | Coracle | Kubernetes | Coracle is | Coracle (old) | Change |",
        "| Cheap | 11.0 µs (10.0–90.0) | 165 µs (150–1,700) | 15.0× better | 22.0 µs | -50.0% |",
        "| Noisy | 9.00 MB (8.00–12.0) | 10.0 MB (10.0–10.0) | similar |",
        "1,500 ConfigMaps",
        "etcd 3.6.0",
        "**Commit:** `0123abcd`",
        "**Not measured:** nginx",
        "**Correction:** A row is withdrawn.",
    ] {
        assert!(page.contains(expected), "{expected} is missing from {page}");
    }
    let losses = [
        "Slow: 4.00× worse than Kubernetes (100/s against 400/s).",
        "Close: 1.10× worse than Kubernetes (11.0 MB against 10.0 MB). The ranges overlap.",
    ];
    assert_eq!(listed_losses(&page), losses);
    assert_eq!(["Cheap", "Close", "Slow"].map(|name| summary.contains(name)), [true, false, true]);
}

#[test]
fn rising_costs_and_leaks_are_losses() {
    let step = |nth: u16| Step {
        pods: usize::from(nth) * 100,
        pods_per_second: 50.0,
        cpu_ms_per_pod: nth.into(),
        memory_mb: nth.into(),
        namespace_list_ms: 5.0,
        first_page_ms: 5.0,
    };
    let steps = (1..=3).map(step).collect();
    let growth = Growth { store: "Store".into(), idle_cpu_percent: Some(2.5), steps, end: End::TimeLimit };
    let activities = [("Often", 95, 5), ("Rarely", 5, 5)]
        .map(|(name, succeeded, failed)| (name.to_owned(), Attempts { succeeded, failed }));
    let mut soak = Soak { minutes: 45.0, series: Vec::new(), activities: activities.into() };
    for minute in (0..45).map(f64::from) {
        soak.add("leaking", Resource::Memory, minute, 100.0 + minute);
        soak.add("warming", Resource::Memory, minute, 10.0 * minute.min(14.0));
    }
    let read = generate(vec![
        (Section::Growth, Results::Growth(vec![growth])),
        (Section::Soak, Results::Soak(soak)),
    ]);
    let losses = [
        "Store: reached the time limit after 300 pods.",
        "Store: CPU per pod (ms) is 3.00× higher in the last third of the growth than in the first.",
        "Rarely: 5 attempts succeeded and 5 failed.",
        "Anonymous memory (MB) of leaking is not flat.",
    ];
    assert_eq!(listed_losses(&read(PATH)), losses);
    for expected in ["used 2.50% of a core", "| 100 | 50.0 | 1.00 | 1.00 | 5.00 | 5.00 | 0.50 |"] {
        assert!(read(PATH).contains(expected), "{expected}");
    }
    assert!(read("benchmarks/soak.svg").contains("warming"));
}

#[test]
fn published_page_matches_published_results() {
    let docs = Path::new(&std::env::var_os("CORACLE_ROOT").unwrap()).join("docs");
    for (path, contents) in render(&load(&docs).unwrap()).unwrap() {
        let is_current = std::fs::read_to_string(docs.join(&path)).is_ok_and(|saved| saved == contents);
        assert!(is_current, "docs/{path} is out of date; run `cargo xtask bench --render`");
    }
}
