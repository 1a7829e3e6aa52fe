//! Runs the workspace's tests with cargo-nextest, and reports those that were skipped because a tool is missing.
//!
//! Rust's test harness cannot skip a test at run time and counts such a test as passed. Skipped tests therefore
//! append a line, `TOOL TEST`, to the file that `CORACLE_SKIP_LOG` names. Time limits and the order of the tests are
//! in `.config/nextest.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use anyhow::{Context as _, Result, ensure};
use coracle_hint::Message;

use crate::{compiler, nextest, ui};

/// Test targets and name filters for tests that take minutes on two cores. They run only with `--slow`.
pub const SLOW_TESTS: [(&str, &str); 14] = [
    ("store", "a_large_store_stays_small_in_memory_and_on_disk"),
    ("e2e", "bench::soak_"),
    ("e2e", "host_functions::component_calls_"),
    ("e2e", "inflation::pairs_of_fields_"),
    ("e2e", "inflation::schema_fields_"),
    ("e2e", "kubectl::a_long_session_"),
    ("e2e", "languages::go::"),
    ("e2e", "languages::go_dependencies::"),
    ("e2e", "languages::javascript::"),
    ("e2e", "languages::load::"),
    ("e2e", "languages::python::"),
    ("e2e", "languages::python_extensions::"),
    ("e2e", "languages::python_postgres::"),
    ("cri", "toolchains::go_"),
];

/// The name filter for the tests that boot a packaged agent in a virtual machine. Only qualification runs them.
pub const ARM64_TESTS: &str = "arm64::";

/// How many tests run at once for each CPU. End-to-end tests alternate between waiting and computing.
const TESTS_PER_CPU: usize = 3;

const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";
const RUNNER_VARIABLE: &str = "CORACLE_TEST_RUNNER";

/// Which tests run, and which outcomes count as failures.
#[derive(clap::Args)]
#[group(id = "test_options")]
pub struct Options {
    /// Also run the tests that take minutes each
    #[arg(long)]
    slow: bool,
    /// Fail if something is skipped because a tool is missing
    #[arg(long)]
    pub deny_skips: bool,
    /// Run only the tests whose names contain one of these strings
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
}

/// Builds the tests with `cargo_options`, runs them, and prints the skipped ones. `CORACLE_TEST_RUNNER` sets a runner
/// for the test binaries, which CI uses to run them as an unprivileged user.
///
/// # Errors
/// If a test fails, or if a test is skipped and `deny_skips` is set.
pub fn run(root: &Path, cargo_options: &[&str], options: &Options) -> Result<()> {
    if ui::has_toolchain() {
        ui::install(&root.join("languages/javascript"))?;
    }

    let mut command = nextest::command(root)?;
    command.args(["run", "--workspace", "--locked"]).args(cargo_options).args(options.arguments());
    if env::var_os(THREADS_VARIABLE).is_none() {
        let threads = thread::available_parallelism()?.get() * TESTS_PER_CPU;
        command.env(THREADS_VARIABLE, threads.to_string());
    }

    let log = tempfile::NamedTempFile::new()?;
    command.env("CORACLE_SKIP_LOG", log.path());
    if use_runner(&mut command)? {
        log.as_file().set_permissions(fs::Permissions::from_mode(0o666))?;
    }

    let status = command.status().context("failed to run cargo-nextest")?;

    let skipped = fs::read_to_string(log.path())?;
    print!("{}", skip_report(&skipped));
    if !options.slow {
        println!("Add --slow to also run the slow tests.");
    }

    ensure!(status.success(), "cargo-nextest failed");
    ensure!(
        !options.deny_skips || skipped.is_empty(),
        "tests were skipped, which --deny-skips does not allow"
    );
    println!("All tests passed.");
    Ok(())
}

/// Makes Cargo start test binaries with `CORACLE_TEST_RUNNER`. Returns whether that variable is set.
///
/// # Errors
/// If the compiler's host target cannot be determined.
pub fn use_runner(cargo: &mut Command) -> Result<bool> {
    let Some(runner) = env::var_os(RUNNER_VARIABLE) else { return Ok(false) };
    let host = compiler::host_target()?.to_ascii_uppercase().replace('-', "_");
    cargo.env(format!("CARGO_TARGET_{host}_RUNNER"), runner);
    Ok(true)
}

impl Options {
    /// The arguments with which cargo-nextest selects the tests and their time limits.
    fn arguments(&self) -> Vec<&str> {
        let mut arguments = Vec::new();
        if self.slow {
            arguments.push("--profile=slow");
        }

        arguments.extend(["--", "--skip", ARM64_TESTS]);
        if !self.slow {
            arguments.extend(SLOW_TESTS.iter().flat_map(|(_, filter)| ["--skip", *filter]));
        }
        arguments.extend(self.filters.iter().map(String::as_str));
        arguments
    }
}

/// Groups the lines of the skip log by missing tool.
fn skip_report(log: &str) -> String {
    let mut by_tool = BTreeMap::<_, BTreeSet<_>>::new();
    for (tool, test) in log.lines().filter_map(|line| line.split_once(' ')) {
        by_tool.entry(tool).or_default().insert(test);
    }
    if by_tool.is_empty() {
        return "No tests were skipped.\n".to_owned();
    }
    let mut report = "These tests were skipped, although the totals above count them as passed.\n".to_owned();
    for (tool, tests) in by_tool {
        let tests: Vec<&str> = tests.into_iter().collect();
        let missing = Message::new(format!("Missing {tool}:\n    {}", tests.join("\n    ")));
        report += &format!("\n{}\n", missing.hint(install_hint(tool)).lines());
    }
    report
}

fn install_hint(tool: &str) -> String {
    let apt = |package| format!("on Debian or Ubuntu, run `apt install {package}`");
    match tool {
        "javascript-packages" => "run `npm ci` in languages/javascript".into(),
        "cargo" | "rustc" => "install Rust from https://rustup.rs".into(),
        "client-go" => "run the `go mod download` commands in docs/contributing/testing.md".into(),
        "componentize-py" => "run `pip install componentize-py==0.25.1`".into(),
        "console" => "run `npm ci && npm run build` in ui/".into(),
        "node" | "npm" => "install Node.js 26 or later with npm".into(),
        "ddapm-test-agent" => "run `pip install ddapm-test-agent`".into(),
        "go" => "install Go 1.27 or later from https://go.dev/dl/".into(),
        "helm" => "install Helm from https://helm.sh/docs/intro/install/".into(),
        "node-modules" => "install the packages that .ci/run lists, and set CORACLE_NODE_MODULES".into(),
        "openapi-typescript" => "run `npm install -g openapi-typescript openapi-fetch typescript@5`".into(),
        "initdb" => "install PostgreSQL and add its programs to PATH, as .ci/run does".into(),
        "kube-apiserver" => "install kubernetes-server from conda-forge".into(),
        "kubectl" => "install kubectl from https://kubernetes.io/docs/tasks/tools/".into(),
        "python" | "pytest" => {
            "with Python 3.15, run `pip install kubernetes -r packaging/requirements.txt`".into()
        }
        "template-crates" => "run `coracle new hello --language rust`, and `cargo fetch` in hello/".into(),
        "unshare" => "install util-linux and allow unprivileged user namespaces".into(),
        "uv" => "run `pip install uv`".into(),
        "wasm32-wasip2" => "run `rustup target add wasm32-wasip2`".into(),
        "weed" => "install SeaweedFS from https://github.com/seaweedfs/seaweedfs/releases".into(),
        "wheels" => "run the `pip download` commands in .ci/run, and set CORACLE_WHEELS".into(),
        "dpkg-deb" => apt("dpkg"),
        "etcd" => apt("etcd-server"),
        "etcdctl" => apt("etcd-client"),
        "ip" => apt("iproute2"),
        "nft" => apt("nftables"),
        "promtool" => apt("prometheus"),
        "systemd-analyze" => apt("systemd"),
        _ => apt(tool),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_tests_run_only_on_request_and_with_a_longer_limit() {
        let mut options = Options { slow: true, deny_skips: false, filters: vec!["backup::".to_owned()] };
        assert_eq!(options.arguments(), ["--profile=slow", "--", "--skip", ARM64_TESTS, "backup::"]);

        options.slow = false;
        let arguments = options.arguments().join(" ");
        assert!(arguments.starts_with("-- ") && arguments.contains(" --skip bench::soak_ "), "{arguments}");
    }

    #[test]
    fn report_groups_tests_by_tool_and_names_the_package() {
        let report = skip_report("etcd b\nnft c\netcd a\netcd a\n");
        let etcd = "Missing etcd:\n    a\n    b\nhint: on Debian or Ubuntu, run `apt install etcd-server`\n";
        assert!(report.contains(etcd) && report.contains("Missing nft:\n    c\n"), "{report}");
        assert_eq!(skip_report(""), "No tests were skipped.\n");
    }
}
