//! Deterministic simulation of several servers under seeded faults: partitions, lost and delayed messages,
//! power losses, clock jumps, full disks and membership changes. The clients' history must satisfy the
//! store's guarantees (`support::check`).
//!
//! `CORACLE_SIM_SEEDS=from..to` selects other seeds, `CORACLE_SIM_SEED=n` a single one, and
//! `CORACLE_SIM_TRACE=1` prints every event. A failing seed prints how to reproduce it. It replays exactly,
//! because there are no threads, and time and randomness are simulated.

mod clients;
mod clock;
mod cluster;
mod faults;
mod net;
mod node;
mod run;
mod tampered;
mod trace;
mod world;

use run::{Scenario, run};

use crate::support::sweep;

/// The default seeds. Each takes seconds in an unoptimized build, so the scheduled workflow runs more.
const SEEDS: std::ops::Range<u64> = 0..24;

/// The prefix of the output line that contains the trace hash.
const TRACE_LINE: &str = "trace ";

#[test]
fn seeds() {
    sweep::sweep("simulation::one_seed", SEEDS);
}

#[test]
fn one_seed() {
    let report = sweep::isolated(sweep::seed_or(0), |seed| run(seed, &Scenario::draw(seed)));
    println!("{}", report.summary);
    println!("{TRACE_LINE}{}", report.trace);
    for wrong in &report.failures {
        eprintln!("{wrong}");
    }
    assert!(
        report.failures.is_empty(),
        "{} failures, the first: {}",
        report.failures.len(),
        report.failures[0]
    );
}

#[test]
fn two_runs_of_a_seed_are_the_same() {
    let trace = |seed: u64| {
        let output = sweep::run_in_subprocess("simulation::one_seed", seed);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line =
            text.lines().find_map(|line| line.split_once(TRACE_LINE)).map(|(_, trace)| trace.to_owned());
        line.unwrap_or_else(|| panic!("no trace: {text}\n{}", String::from_utf8_lossy(&output.stderr)))
    };
    let traces: Vec<String> = (0..4).map(trace).collect();
    for (seed, first) in (0..).zip(&traces) {
        assert_eq!(*first, trace(seed), "seed {seed}");
    }
    assert_ne!(traces[0], traces[1], "different seeds should produce different traces");
}
