//! Runs the workspace's tests and reports those that were skipped because a tool is missing.
//!
//! Rust's test harness cannot skip a test at run time and counts such a test as passed. Skipped tests therefore
//! append a line, `TOOL TEST`, to the file that `CORACLE_SKIP_LOG` names.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use coracle_hint::Message;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::test_queue::{self, Job};
use crate::{cargo_command, compiler, ui};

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

/// Builds the tests and the programs that they and the differential tests run. `.ci/run` starts with the same command.
const BUILD: [&str; 6] =
    ["build", "--workspace", "--locked", "--tests", "--bin=coracle", "--bin=coracle-differential"];

/// How many tests run at once for each CPU. End-to-end tests alternate between waiting and computing.
const TESTS_PER_CPU: usize = 2;

/// The binaries that take longest, in the order in which they start. The short ones fill the gaps at the end.
const LONG_BINARIES: [&str; 4] = ["cri", "e2e", SPLIT_BINARY, "store"];

/// The binary that runs once for each of its tests. They share no state, and each takes seconds.
const SPLIT_BINARY: &str = "processes";

/// The tests and binaries that run first, in this order, and alone. They mostly wait for compilation or packing, which
/// has a low priority and would starve. The first one fills the shared code cache.
const EXCLUSIVE_JOBS: [&str; 3] = [
    "compiling::built_in_images_compile_into_the_shared_cache",
    "hostile_tenant::all_attacks_together_harm_only_the_attacker",
    "cri",
];

const RUNNER_VARIABLE: &str = "CORACLE_TEST_RUNNER";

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
    /// Run only the tests whose names contain one of these strings
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
}

/// A test binary that Cargo has built.
pub struct Binary {
    target: String,
    executable: PathBuf,
    package_dir: PathBuf,
    runner: Option<OsString>,
}

/// Builds the test binaries.
///
/// # Errors
/// If the build fails.
pub fn build(root: &Path) -> Result<Vec<Binary>> {
    println!("$ cargo {}", BUILD.join(" "));
    let mut command = cargo_command(root, &BUILD);
    command.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let output = command.output().context("failed to run cargo")?;
    ensure!(output.status.success(), "failed to build the tests");

    let messages = String::from_utf8_lossy(&output.stdout);
    let mut binaries: Vec<Binary> = messages.lines().filter_map(Binary::from_message).collect();
    for target in LONG_BINARIES {
        ensure!(
            binaries.iter().any(|binary| binary.target == target),
            "cargo did not build the {target} tests"
        );
    }

    binaries.sort_by_cached_key(|binary| {
        let position = LONG_BINARIES.iter().position(|target| *target == binary.target);
        (position.unwrap_or(usize::MAX), binary.target.clone())
    });
    Ok(binaries)
}

/// Runs the tests and prints the skipped and failed ones. `CORACLE_TEST_RUNNER` sets a runner for the test binaries,
/// which CI uses to run them as an unprivileged user.
///
/// # Errors
/// If a test fails, or if a test is skipped and `deny_skips` is set.
pub fn run(root: &Path, binaries: &[Binary], options: &Options) -> Result<()> {
    if ui::has_toolchain() {
        ui::install(&root.join("languages/javascript"))?;
    }

    let log = tempfile::NamedTempFile::new()?;
    if env::var_os(RUNNER_VARIABLE).is_some() {
        log.as_file().set_permissions(fs::Permissions::from_mode(0o666))?;
    }

    let threads = threads()?;
    let mut jobs = Vec::new();
    for binary in binaries {
        jobs.extend(binary.jobs(&options.selection(), threads)?);
    }
    for job in &mut jobs {
        job.command.env("CORACLE_SKIP_LOG", log.path());
        if EXCLUSIVE_JOBS.contains(&job.name.as_str()) {
            job.threads = threads;
        }
    }
    jobs.sort_by_key(|job| EXCLUSIVE_JOBS.iter().position(|name| *name == job.name).unwrap_or(usize::MAX));

    println!("Running {} test binaries, with {threads} tests at once", binaries.len());
    let finished = test_queue::run(jobs, threads, Duration::from_secs(options.timeout));

    let skipped = fs::read_to_string(log.path())?;
    print!("\n{}\n{}", test_queue::slowest(&finished), skip_report(&skipped));
    if !options.slow {
        println!("Add --slow to also run the slow tests.");
    }

    let failures: Vec<String> = finished.into_iter().filter_map(|job| job.failure).collect();
    print!("{}", failures.concat());
    ensure!(failures.is_empty(), "some tests failed");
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

/// How many tests run at once.
fn threads() -> Result<usize> {
    let Ok(value) = env::var("RUST_TEST_THREADS") else {
        return Ok(std::thread::available_parallelism()?.get() * TESTS_PER_CPU);
    };
    let threads: NonZeroUsize =
        value.parse().context("invalid RUST_TEST_THREADS: expected a positive number")?;
    Ok(threads.get())
}

impl Options {
    /// The arguments with which a test binary selects its tests.
    fn selection(&self) -> Vec<&str> {
        let mut arguments = vec!["--skip", ARM64_TESTS];
        if !self.slow {
            arguments.extend(SLOW_TESTS.iter().flat_map(|(_, filter)| ["--skip", *filter]));
        }
        arguments.extend(self.filters.iter().map(String::as_str));
        arguments
    }
}

impl Binary {
    /// Returns the test binary that a JSON message from Cargo announces, if any.
    fn from_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        if !message["profile"]["test"].as_bool()? {
            return None;
        }
        Some(Self {
            target: message["target"]["name"].as_str()?.to_owned(),
            executable: PathBuf::from(message["executable"].as_str()?),
            package_dir: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
            runner: env::var_os(RUNNER_VARIABLE),
        })
    }

    /// Returns the jobs that run the selected tests, for a queue of `queue_threads` threads.
    fn jobs(&self, selection: &[&str], queue_threads: usize) -> Result<Vec<Job>> {
        if self.target != SPLIT_BINARY {
            let is_exclusive = EXCLUSIVE_JOBS.contains(&self.target.as_str());
            let threads = if is_exclusive { queue_threads } else { (queue_threads / 2).max(1) };
            let mut command = self.command(selection);
            command.arg(format!("--test-threads={threads}"));
            return Ok(vec![Job { name: self.target.clone(), is_single_test: false, threads, command }]);
        }

        let mut names = self.list(selection)?;
        // Neighboring tests are alike. This fixed shuffle keeps those that load the CPUs from all running at once.
        names.sort_by_cached_key(|name| hex::encode(Sha256::digest(name.as_bytes())));

        let mut jobs = Vec::new();
        for name in names {
            // With two threads, the harness names the test's thread after it, which the skip log relies on.
            let command = self.command(&[name.as_str(), "--exact", "--test-threads=2"]);
            jobs.push(Job { name, is_single_test: true, threads: 1, command });
        }
        Ok(jobs)
    }

    fn list(&self, selection: &[&str]) -> Result<Vec<String>> {
        let mut command = self.command(selection);
        command.args(["--list", "--format=terse"]).stderr(Stdio::inherit());
        let output =
            command.output().with_context(|| format!("failed to run {}", self.executable.display()))?;
        ensure!(output.status.success(), "failed to list the {} tests: {}", self.target, output.status);

        let list = String::from_utf8(output.stdout)?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Starts the binary as Cargo would. Cargo's other variables are inherited from `cargo xtask`.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = match &self.runner {
            Some(runner) => {
                let mut command = Command::new(runner);
                command.arg(&self.executable);
                command
            }
            None => Command::new(&self.executable),
        };
        command.args(arguments).stdin(Stdio::null());
        command.current_dir(&self.package_dir).env("CARGO_MANIFEST_DIR", &self.package_dir);
        command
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
    use super::*;

    #[test]
    fn runs_the_selected_tests_of_the_split_binary_separately() -> Result<()> {
        let mut binary = Binary {
            target: SPLIT_BINARY.to_owned(),
            executable: env::current_exe()?,
            package_dir: env::current_dir()?,
            runner: Some("env".into()),
        };
        let selection = ["test::tests::", "--skip", "::runs_", "--skip", "::finds_"];
        let name = "test::tests::report_groups_tests_by_tool_and_names_the_package";

        for (target, job_name, threads) in [(SPLIT_BINARY, name, 1), ("other", "other", 2)] {
            target.clone_into(&mut binary.target);
            let mut jobs = binary.jobs(&selection, 5)?;
            assert_eq!((jobs.len(), jobs[0].name.as_str(), jobs[0].threads), (1, job_name, threads));

            let stdout = String::from_utf8(jobs[0].command.output()?.stdout)?;
            assert!(stdout.contains(&format!("running 1 test\ntest {name} ... ok")), "{stdout}");
        }
        Ok(())
    }

    #[test]
    fn finds_test_binaries_among_the_messages_of_cargo() {
        let test = r#"{"profile":{"test":true},"target":{"name":"a"},"executable":"/a","manifest_path":"/b/Cargo.toml"}"#;
        let binary = Binary::from_message(test).expect("the message announces a test");
        assert_eq!((binary.target.as_str(), binary.package_dir.to_str()), ("a", Some("/b")));

        assert!(Binary::from_message(&test.replace("true", "false")).is_none());
        assert!(Binary::from_message(r#"{"reason":"build-finished"}"#).is_none());
    }

    #[test]
    fn report_groups_tests_by_tool_and_names_the_package() {
        let report = skip_report("etcd b\nnft c\netcd a\netcd a\n");
        let etcd = "Missing etcd:\n    a\n    b\nhint: on Debian or Ubuntu, run `apt install etcd-server`\n";
        assert!(report.contains(etcd) && report.contains("Missing nft:\n    c\n"), "{report}");
        assert_eq!(skip_report(""), "No tests were skipped.\n");
    }
}
