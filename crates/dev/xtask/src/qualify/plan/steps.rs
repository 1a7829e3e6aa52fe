//! The steps of a qualification. Sweeps are split by seed, so that an interruption loses little.

use anyhow::{Context as _, Result, ensure};

use crate::test::ARM64_TESTS;

/// The only test target that runs the binary. The others link its libraries.
const E2E: &str = "e2e";
/// The test that upgrades a cluster from the previous binary.
const ROLLING_UPGRADE: &str = "rolling_upgrade::";
const FULL_SWEEP: (&str, u32) = ("CORACLE_FULL_SWEEP", 1);
/// How long the differential tests try new seeds, in seconds.
const NEW_SEEDS_SECONDS: u32 = 1200;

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
    /// `cargo xtask differential`, which counts as one test.
    Differential(Cases),
    /// `cargo xtask wasm --check`, in which each module counts as a test.
    Wasm,
    /// Clippy for macOS, which counts as one test.
    Macos,
}

/// The cases that a step compares with Kubernetes.
#[derive(Clone, Copy)]
pub enum Cases {
    Regressions,
    RecordedSeed,
    NewSeeds,
}

impl Cases {
    /// Returns the arguments for a binary that was built from `commit`. New seeds derive from it, so that another
    /// attempt cannot pass by drawing other seeds.
    ///
    /// # Errors
    /// If `commit` is not a hash.
    pub fn arguments(self, commit: &str) -> Result<Vec<String>> {
        Ok(match self {
            Self::Regressions => vec!["--replay".to_owned()],
            Self::RecordedSeed => vec!["--seed=1".to_owned()],
            Self::NewSeeds => {
                let seed = u32::from_str_radix(&format!("{commit:.8}"), 16).context("invalid commit hash")?;
                vec![format!("--seed={seed}"), format!("--duration={NEW_SEEDS_SECONDS}")]
            }
        })
    }
}

impl Step {
    pub fn uses_binary(&self) -> bool {
        matches!(
            self.suite,
            Suite::Cargo { target: E2E, .. } | Suite::Conformance(_) | Suite::Differential(_)
        )
    }

    /// Whether the step starts its cluster with an earlier version.
    pub fn uses_previous_binary(&self) -> bool {
        self.runs(ROLLING_UPGRADE)
    }

    /// Whether the step boots the packaged arm64 agent in a virtual machine.
    pub fn uses_arm64_agent(&self) -> bool {
        matches!(self.suite, Suite::Cargo { filter, .. } if filter.starts_with(ARM64_TESTS))
    }

    /// Whether the step needs the whole machine, because it uses fixed addresses or depends on timing.
    pub fn is_exclusive(&self) -> bool {
        matches!(self.suite, Suite::Conformance(_) | Suite::Differential(_))
    }

    /// Whether the step runs all the tests that a name filter selects.
    pub fn runs(&self, tests: &str) -> bool {
        matches!(self.suite, Suite::Cargo { filter, .. } if tests.starts_with(filter))
    }
}

/// Returns every step, given the targets and filters of the slow tests.
pub fn all(slow_tests: &[(&'static str, &'static str)]) -> Vec<Step> {
    let mut steps = vec![
        e2e("soak", "bench::soak_", &[]),
        Step { name: "wasm".to_owned(), suite: Suite::Wasm },
        Step { name: "macos".to_owned(), suite: Suite::Macos },
        e2e("corruption/server", "corruption::server_recovers_", &[FULL_SWEEP]),
        e2e("corruption/online-agent", "corruption::agent_with_a_server_", &[FULL_SWEEP]),
        e2e("corruption/offline-agent", "corruption::offline_agent_", &[FULL_SWEEP]),
        e2e("corruption/device", "corruption::device_", &[]),
        e2e("inflation/single-fields", "inflation::single_fields_", &[FULL_SWEEP]),
        e2e("inflation/schema-fields", "inflation::schema_fields_", &[FULL_SWEEP]),
        e2e("inflation/pairs-of-fields", "inflation::pairs_of_fields_", &[FULL_SWEEP]),
        e2e("host-functions/component", "host_functions::component_calls_", &[FULL_SWEEP]),
        e2e("host-functions/core-module", "host_functions::core_module_calls_", &[FULL_SWEEP]),
        e2e("upgrades/signed", "upgrades::", &[]),
        e2e("upgrades/rolling", ROLLING_UPGRADE, &[]),
        e2e("power-cuts/first-start", "power_cuts::first_start_", &[FULL_SWEEP]),
        e2e("power-cuts/migration", "formats::power_cuts::", &[FULL_SWEEP]),
        e2e("power-cuts/guest-data", "power_cuts::acknowledged_", &[]),
        e2e("power-cuts/ca-renewal", "power_cuts::ca_renewal_", &[]),
        e2e("power-cuts/config-map", "power_cuts::pod_has_", &[]),
        e2e("run-faults", "run_faults::", &[FULL_SWEEP]),
    ];
    steps.extend((1..=10).map(|seed| {
        let variables = [("CORACLE_SIM_SEED", seed), ("CORACLE_POWER_CUTS", 50)];
        e2e(&format!("power-cuts/seed-{seed:02}"), "power_cuts::server_and_agent_", &variables)
    }));
    steps.extend((1..=10).map(|seed| {
        e2e(&format!("deployments/seed-{seed:02}"), "releases::only_healthy_", &[("CORACLE_SIM_SEED", seed)])
    }));
    steps.extend((1..=3).map(|seed| {
        let variables = [("CORACLE_FLEET_SEED", seed), ("CORACLE_FLEET_RELEASES", 20)];
        e2e(&format!("fleet/seed-{seed:02}"), "edge::fleet::", &variables)
    }));
    steps.extend([
        e2e("arm64/applications", "arm64::applications_", &[]),
        e2e("arm64/seccomp", "arm64::forbidden_", &[]),
        e2e("arm64/low-memory", "arm64::lack_of_memory_", &[]),
        e2e("arm64/disk-cache", "arm64::outages::cut_", &[]),
    ]);
    steps.extend((1..=3).map(|seed| {
        let variables = [("CORACLE_SIM_SEED", seed), ("CORACLE_POWER_CUTS", 10)];
        e2e(&format!("arm64/power-cuts-{seed}"), "arm64::outages::device_", &variables)
    }));

    // A slow test that has a dedicated step runs there at full length, and not again as a sample.
    for &(target, filter) in slow_tests {
        if !steps.iter().any(|step| step.runs(filter)) {
            let name = filter.trim_end_matches([':', '_']).replace("::", "-").replace('_', "-");
            let suite = Suite::Cargo { target, filter, variables: Vec::new() };
            steps.push(Step { name: format!("slow/{name}"), suite });
        }
    }

    let differential = [
        ("differential/regressions", Cases::Regressions),
        ("differential/recorded-seed", Cases::RecordedSeed),
        ("differential/new-seeds", Cases::NewSeeds),
    ];
    steps.extend(
        differential.map(|(name, cases)| Step { name: name.to_owned(), suite: Suite::Differential(cases) }),
    );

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

fn e2e(name: &str, filter: &'static str, variables: &[(&'static str, u32)]) -> Step {
    Step { name: name.to_owned(), suite: Suite::Cargo { target: E2E, filter, variables: variables.to_vec() } }
}
