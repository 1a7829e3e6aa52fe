//! Tests of step selection, outcomes and the report.

use super::outcome::{Counts, Record, Status};
use super::previous::{self, Identity};
use super::report::{self, Candidate};
use super::steps::{self, Cases, Step, Suite};
use crate::test::SLOW_TESTS;

fn attempt(previous: &Record, is_success: bool) -> Record {
    previous.next_attempt("2 CPUs", "0123456789").finish(
        is_success,
        Counts { passed: 1, ..Counts::default() },
        61,
    )
}

fn judge(counts: Counts) -> ([usize; 3], Status) {
    ([counts.passed, counts.failed, counts.skipped], Record::default().finish(true, counts, 0).status)
}

fn identity(version: &str, sha256: &str) -> Identity {
    Identity { version: version.to_owned(), sha256: sha256.to_owned() }
}

#[test]
fn steps_are_selected_individually_or_by_prefix() {
    let all = steps::all(&SLOW_TESTS);
    let count = |prefix: &str| steps::select(&all, &[prefix.to_owned()]).ok().map(|steps| steps.len());
    for step in &all {
        assert_eq!(count(&step.name), Some(1), "{}", step.name);
    }
    assert_eq!(count("fleet"), Some(3));
    assert_eq!(count("typo"), None);
    assert!(steps::select(&all, &[]).is_ok_and(|steps| steps.len() == all.len()));
}

#[test]
fn each_slow_test_runs_in_one_step() {
    let all = steps::all(&SLOW_TESTS);
    for (_, filter) in SLOW_TESTS {
        assert_eq!(all.iter().filter(|step| step.runs(filter)).count(), 1, "{filter}");
    }
}

#[test]
fn sweeps_run_every_case_against_the_binary() {
    let is_full_sweep = |step: &Step| match &step.suite {
        Suite::Cargo { variables, .. } => variables.contains(&("CORACLE_FULL_SWEEP", 1)),
        _ => false,
    };
    let all = steps::all(&SLOW_TESTS);
    for test in [
        "corruption::agent_with_a_server_recovers_from_any_corrupt_file",
        "corruption::offline_agent_recovers_or_names_the_corrupt_file",
        "corruption::server_recovers_or_names_the_corrupt_file",
        "formats::power_cuts::migration_survives_power_cuts",
        "host_functions::component_calls_stay_within_the_memory_limit",
        "host_functions::core_module_calls_stay_within_the_memory_limit",
        "inflation::pairs_of_fields_cannot_exhaust_the_cluster",
        "inflation::schema_fields_cannot_exhaust_the_cluster",
        "inflation::single_fields_cannot_exhaust_the_cluster",
        "power_cuts::first_start_survives_a_power_cut_at_any_sync",
        "run_faults::runs_execute_at_most_once_and_keep_their_results",
    ] {
        let steps = all.iter().filter(|step| step.runs(test));
        let are_complete: Vec<_> = steps.map(|step| is_full_sweep(step) && step.uses_binary()).collect();
        assert_eq!(are_complete, [true], "{test}");
    }
}

#[test]
fn differential_steps_run_alone_with_recorded_and_new_seeds() -> anyhow::Result<()> {
    let mut commands = Vec::new();
    for step in steps::all(&[]) {
        if let Suite::Differential(cases) = step.suite {
            assert!(step.is_exclusive() && step.uses_binary(), "{}", step.name);
            commands.push(cases.arguments("00000100ff")?.join(" "));
        }
    }
    assert_eq!(commands, ["--replay", "--seed=1", "--seed=256 --duration=1200"]);
    assert!(Cases::NewSeeds.arguments("main").is_err());
    Ok(())
}

#[test]
fn only_the_rolling_upgrade_needs_the_previous_binary() {
    let all = steps::all(&SLOW_TESTS);
    let upgrades = all.iter().filter(|step| step.uses_previous_binary());
    assert_eq!(Vec::from_iter(upgrades.map(|step| step.name.as_str())), ["upgrades/rolling"]);
}

#[test]
fn previous_binary_must_be_an_older_version() {
    let candidate = identity("0.10.0", "new");
    for (version, sha256, is_accepted) in [
        ("0.9.0", "old", true),
        ("0.10.0-rc.1", "old", true),
        ("0.9.0", "new", false),
        ("0.10.0", "old", false),
        ("0.10.0+build", "old", false),
        ("0.10.1", "old", false),
        ("unknown", "old", false),
    ] {
        let result = previous::check(&identity(version, sha256), &candidate);
        assert_eq!(result.is_ok(), is_accepted, "{version} {sha256}");
    }
}

#[test]
fn upgrade_runs_again_from_another_binary() {
    let old = identity("0.1.0", "old");
    let record = Record { previous_binary: Some(old.clone()), ..attempt(&Record::default(), true) };
    assert!(record.has_passed_with(Some(&old)));
    assert!(!record.has_passed_with(Some(&identity("0.1.1", "other"))));
    assert!(attempt(&Record::default(), true).has_passed_with(None));
    assert!(!attempt(&Record::default(), false).has_passed_with(None));
}

#[test]
fn report_names_the_previous_binary() {
    let all = steps::all(&[]);
    let record = Record { previous_binary: Some(identity("0.1.0", "old")), ..Record::default() };
    let upgrades = all.iter().filter(|step| step.uses_previous_binary());
    let results: Vec<_> = upgrades.map(|step| (step, record.clone())).collect();

    let page = report::render(&Candidate { commit: "abc".into(), sha256: "def".into() }, &results);
    assert!(
        page.contains("- Previous binary in `upgrades/rolling`: version 0.1.0, SHA-256 `old`\n"),
        "{page}"
    );
}

#[test]
fn cargo_step_fails_if_tests_are_missing_or_skipped() {
    let summary = |passed, failed, ignored| {
        format!(
            "test result: ok. {passed} passed; {failed} failed; {ignored} ignored; 0 measured; 9 filtered out\n"
        )
    };
    for (output, skips, expected) in [
        (summary(2, 0, 0), "", ([2, 0, 0], Status::Passed)),
        (summary(0, 0, 0), "", ([0, 0, 0], Status::Failed)),
        (summary(1, 0, 1), "", ([1, 0, 1], Status::Failed)),
        (summary(2, 0, 0), "go a: missing\ncurl a: missing\n", ([1, 0, 1], Status::Failed)),
        (summary(1, 0, 0) + &summary(1, 1, 0), "", ([1, 1, 0], Status::Failed)),
        (String::new(), "", ([0, 0, 0], Status::Failed)),
    ] {
        assert_eq!(judge(Counts::of_cargo(&output, skips)), expected, "{output}");
    }
}

#[test]
fn conformance_step_fails_unless_every_selected_test_passes() {
    let summary = "SUCCESS! -- \x1b[38;5;10m\x1b[1m20 Passed\x1b[0m | \x1b[1m0 Failed\x1b[0m | 0 Pending | 80 Skipped\n\
                   Test Suite Passed\n";
    for (announcement, expected) in [
        ("Will run \x1b[1m20\x1b[0m of \x1b[1m100\x1b[0m specs", ([20, 0, 0], Status::Passed)),
        ("Will run 21 of 100 specs", ([20, 0, 1], Status::Failed)),
        ("", ([0, 0, 0], Status::Failed)),
    ] {
        assert_eq!(judge(Counts::of_ginkgo(&format!("{announcement}\n{summary}"))), expected);
    }
}

#[test]
fn retries_count_failures_but_not_interruptions() {
    let interrupted = attempt(&Record::default(), false).next_attempt("2 CPUs", "0123456789");
    assert_eq!(interrupted.status, Status::Unfinished);
    let passed = attempt(&interrupted, true);
    assert_eq!((passed.status, passed.earlier_failures), (Status::Passed, 1));
}

#[test]
fn report_discloses_what_was_not_tested() {
    let all = steps::all(&[("store", "growth::")]);
    let mut results: Vec<_> = all.iter().map(|step| (step, attempt(&Record::default(), true))).collect();
    let candidate = Candidate { commit: "abc".into(), sha256: "def".into() };
    let page = report::render(&candidate, &results);
    assert!(page.contains("**All "), "{page}");
    assert!(page.contains("`abc`\n- Binary SHA-256: `def`\n- Machine: 2 CPUs\n- Sum"), "{page}");
    assert!(
        page.contains("| `slow/growth` | In-process | Passed | 1 | 0 | 0 | 1 min 1 s | 0 | 01234567 |"),
        "{page}"
    );

    results[0].1 = Record::default();
    let page = report::render(&candidate, &results);
    for text in ["**Not qualified", "| `soak` | Binary | Not run |"] {
        assert!(page.contains(text), "{page}");
    }
}
