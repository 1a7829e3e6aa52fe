//! Tests of step selection, outcomes and the report.

use super::outcome::{Counts, Record, Status};
use super::report::{self, Candidate};
use super::steps;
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

#[test]
fn steps_are_selected_individually_or_by_prefix() {
    let all = steps::all(&SLOW_TESTS);
    let count = |prefix: &str| steps::select(&all, &[prefix.to_owned()]).ok().map(|steps| steps.len());
    for step in &all {
        assert_eq!(count(&step.name), Some(1), "{}", step.name);
    }
    assert_eq!(count("slow"), Some(SLOW_TESTS.len() - 1), "the soak test must run only once");
    assert_eq!(count("typo"), None);
    assert!(steps::select(&all, &[]).is_ok_and(|steps| steps.len() == all.len()));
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
