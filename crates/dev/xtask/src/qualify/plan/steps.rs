//! The steps of a qualification. Sweeps are split by seed, so that an interruption loses little.

use anyhow::{Result, ensure};

use crate::test::ARM64_TESTS;

/// The only test target that runs the binary. The others link its libraries.
const PROCESSES: &str = "processes";
/// The slow test that the `soak` step runs at full length.
const SOAK: &str = "bench::soak_";
const FULL_SWEEP: (&str, u32) = ("CORACLE_FULL_SWEEP", 1);

/// The unit of work whose result is saved.
pub struct Step {
    pub name: String,
    pub suite: Suite,
}

pub enum Suite {
    /// The tests of a Cargo test target whose names contain `filter`.
    Cargo { target: &'static str, filter: &'static str, variables: Vec<(&'static str, u32)> },
    /// `cargo xtask conformance` with a flag that selects tests.
    Conformance(&'static str),
    /// `cargo xtask wasm --check`, in which each module counts as a test.
    Wasm,
    /// Clippy for macOS, which counts as one test.
    Macos,
}

impl Step {
    pub fn uses_binary(&self) -> bool {
        matches!(self.suite, Suite::Cargo { target: PROCESSES, .. } | Suite::Conformance(_))
    }

    /// Whether the step boots the packaged arm64 agent in a virtual machine.
    pub fn uses_arm64_agent(&self) -> bool {
        matches!(self.suite, Suite::Cargo { filter, .. } if filter.starts_with(ARM64_TESTS))
    }

    /// Whether the step needs the whole machine, including fixed addresses.
    pub fn is_exclusive(&self) -> bool {
        matches!(self.suite, Suite::Conformance(_))
    }
}

/// Returns every step, given the targets and filters of the slow tests.
pub fn all(slow_tests: &[(&'static str, &'static str)]) -> Vec<Step> {
    let mut steps = vec![
        processes("soak", SOAK, &[]),
        Step { name: "wasm".to_owned(), suite: Suite::Wasm },
        Step { name: "macos".to_owned(), suite: Suite::Macos },
        processes("corruption/server", "corruption::server_recovers_", &[FULL_SWEEP]),
        processes("corruption/online-agent", "corruption::agent_with_a_server_", &[FULL_SWEEP]),
        processes("corruption/offline-agent", "corruption::offline_agent_", &[FULL_SWEEP]),
        processes("corruption/device", "corruption::device_", &[]),
    ];
    steps.extend(slow_tests.iter().filter(|(_, filter)| *filter != SOAK).map(|&(target, filter)| Step {
        name: format!("slow/{}", filter.trim_end_matches([':', '_']).replace("::", "-").replace('_', "-")),
        suite: Suite::Cargo { target, filter, variables: Vec::new() },
    }));
    steps.extend([
        processes("upgrades/signed", "upgrades::", &[]),
        processes("upgrades/rolling", "rolling_upgrade::", &[]),
        processes("power-cuts/first-start", "power_cuts::first_start_", &[FULL_SWEEP]),
        processes("power-cuts/guest-data", "power_cuts::acknowledged_", &[]),
        processes("power-cuts/ca-renewal", "power_cuts::ca_renewal_", &[]),
        processes("power-cuts/config-map", "power_cuts::pod_has_", &[]),
    ]);
    steps.extend((1..=10).map(|seed| {
        let variables = [("CORACLE_SIM_SEED", seed), ("CORACLE_POWER_CUTS", 50)];
        processes(&format!("power-cuts/seed-{seed:02}"), "power_cuts::server_and_agent_", &variables)
    }));
    steps.extend((1..=10).map(|seed| {
        processes(
            &format!("deployments/seed-{seed:02}"),
            "releases::only_healthy_",
            &[("CORACLE_SIM_SEED", seed)],
        )
    }));
    steps.extend((1..=3).map(|seed| {
        let variables = [("CORACLE_FLEET_SEED", seed), ("CORACLE_FLEET_RELEASES", 20)];
        processes(&format!("fleet/seed-{seed:02}"), "edge::fleet::", &variables)
    }));
    steps.extend([
        processes("arm64/applications", "arm64::applications_", &[]),
        processes("arm64/seccomp", "arm64::forbidden_", &[]),
        processes("arm64/low-memory", "arm64::lack_of_memory_", &[]),
        processes("arm64/disk-cache", "arm64::outages::cut_", &[]),
    ]);
    steps.extend((1..=3).map(|seed| {
        let variables = [("CORACLE_SIM_SEED", seed), ("CORACLE_POWER_CUTS", 10)];
        processes(&format!("arm64/power-cuts-{seed}"), "arm64::outages::device_", &variables)
    }));
    // A finer split would be slower: several parallel tests wait for minutes, and each part would wait for its own.
    let conformance = [
        ("conformance/parallel", r"--skip=\[Serial\]"),
        ("conformance/serial", r"--focus=\[Serial\].*\[Conformance\]|\[Conformance\].*\[Serial\]"),
    ];
    steps.extend(
        conformance.map(|(name, flag)| Step { name: name.to_owned(), suite: Suite::Conformance(flag) }),
    );
    steps
}

/// Returns the steps whose names are or start with one of `prefixes`, or all steps if there are no prefixes.
///
/// # Errors
/// If a prefix matches no step.
pub fn select<'a>(steps: &'a [Step], prefixes: &[String]) -> Result<Vec<&'a Step>> {
    for prefix in prefixes {
        ensure!(
            steps.iter().any(|step| step.name.starts_with(prefix)),
            "no step name starts with {prefix:?}"
        );
    }
    let selects = |prefix: &String, step: &Step| {
        // A complete name does not select the longer names that start with it.
        let is_name = steps.iter().any(|step| step.name == *prefix);
        if is_name { step.name == *prefix } else { step.name.starts_with(prefix) }
    };
    let is_selected =
        |step: &&Step| prefixes.is_empty() || prefixes.iter().any(|prefix| selects(prefix, step));
    Ok(steps.iter().filter(is_selected).collect())
}

fn processes(name: &str, filter: &'static str, variables: &[(&'static str, u32)]) -> Step {
    Step {
        name: name.to_owned(),
        suite: Suite::Cargo { target: PROCESSES, filter, variables: variables.to_vec() },
    }
}
