//! Runs the workspace's tests and reports those that were skipped because a tool is missing.
//!
//! Rust's test harness cannot skip a test at run time and counts such a test as passed. Skipped tests therefore
//! append a line, `TOOL TEST`, to the file that `CORACLE_SKIP_LOG` names.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Result, ensure};
use coracle_hint::Message;

use crate::{cargo_command, compiler, failures, time_limit, ui};

/// Test targets and name filters for tests that take minutes on two cores. They run only with `--slow`.
pub const SLOW_TESTS: [(&str, &str); 15] = [
    ("store", "a_large_store_stays_small_in_memory_and_on_disk"),
    ("processes", "bench::soak_"),
    ("processes", "differential::new_seeds_"),
    ("processes", "host_functions::component_calls_"),
    ("processes", "inflation::pairs_of_fields_"),
    ("processes", "inflation::schema_fields_"),
    ("e2e", "kubectl::a_long_session_"),
    ("processes", "languages::go::"),
    ("processes", "languages::go_dependencies::"),
    ("processes", "languages::javascript::"),
    ("processes", "languages::load::"),
    ("processes", "languages::python::"),
    ("processes", "languages::python_extensions::"),
    ("processes", "languages::python_postgres::"),
    ("cri", "toolchains::go_"),
];

/// The name filter for the tests that boot a packaged agent in a virtual machine. Only qualification runs them.
pub const ARM64_TESTS: &str = "arm64::";

/// How many tests run at once for each CPU. Most end-to-end tests spend more time waiting than computing.
const TESTS_PER_CPU: usize = 2;

/// Which tests run, and which outcomes count as failures.
#[derive(clap::Args)]
#[group(id = "test_options")]
pub struct Options {
    /// Also run the tests that take minutes each
    #[arg(long)]
    slow: bool,
    /// Fail if a test is skipped because a tool is missing
    #[arg(long)]
    deny_skips: bool,
    /// Fail a test that runs longer than this
    #[arg(long, value_name = "SECONDS", default_value = "600", default_value_if("slow", "true", "1800"))]
    #[arg(value_parser = clap::value_parser!(u64).range(60..=86_400))]
    timeout: u64,
}

/// Runs the tests and prints the skipped and failed ones. `CORACLE_TEST_RUNNER` sets a runner for the test binaries,
/// which CI uses to run them as an unprivileged user.
///
/// # Errors
/// If a test fails, or if a test is skipped and `deny_skips` is set.
pub fn run_all(root: &Path, &Options { slow, deny_skips, timeout }: &Options) -> Result<()> {
    if ui::has_toolchain() {
        ui::install(&root.join("languages/javascript"))?;
    }

    let log = tempfile::NamedTempFile::new()?;
    let mut arguments =
        vec!["test", "--workspace", "--locked", "--no-fail-fast", "--", "--skip", ARM64_TESTS];
    if !slow {
        arguments.extend(SLOW_TESTS.iter().flat_map(|(_, filter)| ["--skip", filter]));
    }
    let mut command = cargo_command(root, &arguments);
    if env::var_os("RUST_TEST_THREADS").is_none() {
        let threads = std::thread::available_parallelism()?.get() * TESTS_PER_CPU;
        command.env("RUST_TEST_THREADS", threads.to_string());
    }
    if use_runner(&mut command)? {
        log.as_file().set_permissions(fs::Permissions::from_mode(0o666))?;
    }
    println!("$ cargo {}", arguments.join(" "));
    command.env("CORACLE_SKIP_LOG", log.path());
    let outcome = time_limit::run(&mut command, Duration::from_secs(timeout), &mut std::io::stdout())?;

    let skipped = fs::read_to_string(log.path())?;
    print!("\n{}", skip_report(&skipped));
    if !slow {
        println!("Add --slow to also run the slow tests.");
    }
    print!("{}{}", failures::report(&outcome.stdout), outcome.timeouts);
    ensure!(outcome.status.success(), "cargo test failed");
    ensure!(!deny_skips || skipped.is_empty(), "tests were skipped, which --deny-skips does not allow");
    Ok(())
}

/// Makes Cargo start test binaries with `CORACLE_TEST_RUNNER`. Returns whether that variable is set.
///
/// # Errors
/// If the compiler's host target cannot be determined.
pub fn use_runner(cargo: &mut Command) -> Result<bool> {
    let Some(runner) = env::var_os("CORACLE_TEST_RUNNER") else { return Ok(false) };
    let host = compiler::host_target()?.to_ascii_uppercase().replace('-', "_");
    cargo.env(format!("CARGO_TARGET_{host}_RUNNER"), runner);
    Ok(true)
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
        "actionlint" => "install actionlint from https://github.com/rhysd/actionlint/releases".into(),
        "javascript-packages" => "run `npm ci` in languages/javascript".into(),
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
        "unshare" => "install util-linux and allow unprivileged user namespaces".into(),
        "weed" => "install SeaweedFS from https://github.com/seaweedfs/seaweedfs/releases".into(),
        "wheels" => "run `pip download -d DIR flask` and set CORACLE_WHEELS to that directory".into(),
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
    use super::skip_report;

    #[test]
    fn report_groups_tests_by_tool_and_names_the_package() {
        let report = skip_report("etcd b\nnft c\netcd a\netcd a\n");
        let etcd = "Missing etcd:\n    a\n    b\nhint: on Debian or Ubuntu, run `apt install etcd-server`\n";
        assert!(report.contains(etcd) && report.contains("Missing nft:\n    c\n"), "{report}");
        assert_eq!(skip_report(""), "No tests were skipped.\n");
    }
}
