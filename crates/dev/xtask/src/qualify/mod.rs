//! Runs the long test suites against a release binary, and writes the report that is attached to the release.
//!
//! A result is saved only if the checkout was clean and at the same commit before and after the step.

mod arm64;
mod macos;
mod plan;
mod state;

use std::fs::{self, File, Permissions};
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{env, thread};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use self::plan::outcome::{Counts, Record, Status};
use self::plan::report;
use self::plan::steps::{self, Step, Suite};
use self::state::{PreviousBinary, State};
use crate::conformance::stdout;
use crate::layers::metadata;
use crate::test::{SLOW_TESTS, use_runner};
use crate::{cargo_command, differential, dist};

/// The time after which a step that runs Cargo tests is killed and fails, in the format of timeout(1).
const STEP_TIMEOUT: &str = "2h";
const LOG: &str = "output.log";
/// The only `CORACLE_` variables that steps inherit. Others could narrow a sweep or select another binary.
const INHERITED: [&str; 3] = ["CORACLE_NODE_MODULES", "CORACLE_PYTHON", "CORACLE_WHEELS"];

/// Arguments of `cargo xtask qualify`.
#[derive(clap::Args)]
pub struct Qualify {
    /// Run only the steps whose names start with one of these prefixes
    #[arg(value_name = "STEP")]
    prefixes: Vec<String>,
    /// Release binary to test
    #[arg(long, value_name = "PATH")]
    binary: PathBuf,
    /// Binary of an earlier version with the previous data format, which the `upgrades/rolling` step requires
    #[arg(long, value_name = "PATH")]
    previous_binary: Option<PathBuf>,
    /// Release tarball of the arm64 agent-only binary, which the `arm64` steps require
    #[arg(long, value_name = "PATH")]
    arm64_agent: Option<PathBuf>,
    /// Print the steps and their saved results without running them
    #[arg(long)]
    list: bool,
    /// Number of steps to run at once. Differential and conformance steps always run one at a time
    #[arg(long, value_name = "N", default_value = "1")]
    jobs: NonZeroUsize,
}

impl Qualify {
    /// Runs the selected steps that have not passed yet.
    ///
    /// # Errors
    /// If the checkout has changes, the binary was built from other sources, or a selected step fails.
    pub fn run(self, root: &Path) -> Result<()> {
        ensure!(cfg!(target_os = "linux"), "qualification requires Linux");
        let steps = steps::all(&SLOW_TESTS);
        let selected = steps::select(&steps, &self.prefixes)?;
        let target = metadata(root)?.target_directory;
        let commit = clean_commit(root)?;
        let history = dist::git(root, &["rev-list", &commit])?;
        let state = State::open(&target.join("qualify"), &history, &self.binary)?;
        check_same_sources(root, &state.candidate.commit)?;
        if self.list {
            for step in selected {
                println!("{:10} {}", state.load(step)?.status.label(), step.name);
            }
            return Ok(());
        }

        let mut previous_binary = None;
        if selected.iter().any(|step| step.uses_previous_binary()) {
            let binary = self
                .previous_binary
                .context("the rolling upgrade requires the binary of an earlier version")
                .hint("pass it with `--previous-binary`, or select other steps")?;
            previous_binary = Some(state.add_previous_binary(&binary)?);
        }
        if selected.iter().any(|step| step.uses_arm64_agent()) {
            let tarball = self
                .arm64_agent
                .context("the arm64 steps require the packaged agent")
                .hint("pass its tarball with `--arm64-agent`, or select other steps")?;
            arm64::prepare(root, &state.arm64_dir(), &tarball, &state.candidate.commit)?;
        }
        if selected.iter().any(|step| matches!(step.suite, Suite::Macos)) {
            macos::check_tools(root)?;
        }
        let run = Run {
            root,
            target,
            steps: &steps,
            state,
            previous_binary,
            commit,
            machine: machine()?,
            report_lock: Mutex::new(()),
        };
        let (exclusive, shared): (Vec<&Step>, Vec<&Step>) =
            selected.iter().partition(|step| step.is_exclusive());
        run.run_steps(&shared, self.jobs.get())?;
        run.run_steps(&exclusive, 1)?;
        println!("{}\nWrote {}", run.write_report()?, run.state.report().display());
        let mut failed = Vec::new();
        for step in selected {
            failed.extend((run.state.load(step)?.status != Status::Passed).then_some(step.name.as_str()));
        }
        ensure!(failed.is_empty(), "these steps failed: {}", failed.join(" "));
        Ok(())
    }
}

struct Run<'a> {
    root: &'a Path,
    target: PathBuf,
    steps: &'a [Step],
    state: State,
    /// Present if a selected step uses it.
    previous_binary: Option<PreviousBinary>,
    /// The commit of the checkout, and therefore of the tests.
    commit: String,
    machine: String,
    report_lock: Mutex<()>,
}

impl Run<'_> {
    fn run_steps(&self, steps: &[&Step], jobs: usize) -> Result<()> {
        let next = AtomicUsize::new(0);
        let work = || {
            std::iter::from_fn(|| steps.get(next.fetch_add(1, Ordering::Relaxed))).try_for_each(|step| {
                self.run_step(step).with_context(|| format!("failed to run step {}", step.name))
            })
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs.min(steps.len())).map(|_| scope.spawn(work)).collect();
            workers
                .into_iter()
                .try_for_each(|worker| worker.join().map_err(|_| anyhow!("a step panicked"))?)
        })
    }

    fn run_step(&self, step: &Step) -> Result<()> {
        let saved = self.state.load(step)?;
        let previous_binary = self.previous_binary(step).map(|binary| &binary.identity);
        if saved.has_passed_with(previous_binary) {
            println!("{}: Already passed", step.name);
            return Ok(());
        }
        self.check_checkout()?;
        self.build(step)?;

        let mut record = saved.next_attempt(&self.machine, &self.commit);
        record.previous_binary = previous_binary.cloned();
        self.state.save(step, &record)?;
        let dir = self.state.attempt_dir(step, &record);
        dist::remove_dir(&dir)?;
        fs::create_dir(&dir)?;
        println!("{}: Running, see {}", step.name, dir.join(LOG).display());

        let started_at = Instant::now();
        let (is_success, counts) = self.run_suite(step, &dir)?;
        let record = record.finish(is_success, counts, started_at.elapsed().as_secs());
        self.check_checkout()?;
        self.state.save(step, &record)?;
        let Counts { passed, failed, skipped } = counts;
        let status = record.status.label();
        println!(
            "{}: {status} in {} s ({passed} passed, {failed} failed, {skipped} skipped)",
            step.name, record.seconds
        );
        self.write_report().map(drop)
    }

    fn previous_binary(&self, step: &Step) -> Option<&PreviousBinary> {
        if step.uses_previous_binary() { self.previous_binary.as_ref() } else { None }
    }

    /// Builds a step's tests, which is not part of its duration or result.
    fn build(&self, step: &Step) -> Result<()> {
        match step.suite {
            Suite::Cargo { target, .. } => {
                stdout(self.cargo_test(target).args(["--no-run", "--quiet"])).map(drop)
            }
            Suite::Differential(_) => differential::build(self.root),
            Suite::Conformance(_) | Suite::Wasm | Suite::Macos => Ok(()),
        }
    }

    /// Returns whether the suite exited successfully, and its test counts. Its files are saved in `dir`.
    fn run_suite(&self, step: &Step, dir: &Path) -> Result<(bool, Counts)> {
        match &step.suite {
            Suite::Cargo { target, filter, variables } => {
                let skip_log = dir.join("skipped.log");
                let soak_dir = dir.join("results");
                File::create(&skip_log)?;
                fs::create_dir(&soak_dir)?;
                let mut command = self.cargo_test(target);
                if use_runner(&mut command)? {
                    fs::set_permissions(&skip_log, Permissions::from_mode(0o666))?;
                    fs::set_permissions(&soak_dir, Permissions::from_mode(0o1777))?;
                }
                command.args(["--", filter, "--nocapture"]);
                command.env("CORACLE_SKIP_LOG", &skip_log).env("CORACLE_FULL_SOAK_DIR", soak_dir);
                command.envs(variables.iter().map(|(name, value)| (name, value.to_string())));
                command.envs(step.uses_binary().then(|| ("CORACLE_TEST_BINARY", self.state.binary())));
                if let Some(previous) = self.previous_binary(step) {
                    command.env("CORACLE_PREVIOUS_BINARY", &previous.path);
                }
                if step.uses_arm64_agent() {
                    command.envs(arm64::variables(&self.state.arm64_dir()));
                }
                let (is_success, output) = run_logged(&mut with_time_limit(&command, STEP_TIMEOUT), dir)?;
                Ok((is_success, Counts::of_cargo(&output, &fs::read_to_string(skip_log)?)))
            }
            Suite::Wasm => {
                let (is_success, output) = run_logged(&mut self.cargo(&["xtask", "wasm", "--check"]), dir)?;
                Ok((is_success, Counts::of_cargo(&output, "")))
            }
            Suite::Macos => {
                let (is_success, _) = run_logged(&mut macos::lint_command(self.root, dir)?, dir)?;
                Ok((is_success, Counts::of_command(is_success)))
            }
            Suite::Differential(cases) => {
                let mut arguments = cases.arguments(&self.state.candidate.commit)?;
                arguments.push(format!("--binary={}", self.state.binary().display()));
                let mut command = differential::command(self.root, &arguments)?;
                remove_variables(&mut command);
                let (is_success, _) = run_logged(&mut command, dir)?;
                Ok((is_success, Counts::of_command(is_success)))
            }
            Suite::Conformance(selection) => {
                let reports = self.target.join("conformance");
                dist::remove_dir(&reports)?;
                let mut command = self.cargo(&["xtask", "conformance", selection, "--binary"]);
                let (is_success, output) = run_logged(command.arg(self.state.binary()), dir)?;
                if reports.exists() {
                    fs::rename(reports, dir.join("results"))?;
                }
                Ok((is_success, Counts::of_ginkgo(&output)))
            }
        }
    }

    /// `--workspace` selects the same features as `cargo xtask test`, so its build is reused.
    fn cargo_test(&self, target: &str) -> Command {
        self.cargo(&["test", "--workspace", "--locked", "--test", target])
    }

    fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = cargo_command(self.root, arguments);
        remove_variables(&mut command);
        command
    }

    fn check_checkout(&self) -> Result<()> {
        ensure!(clean_commit(self.root)? == self.commit, "the checked-out commit has changed");
        Ok(())
    }

    /// Writes the report from the saved results, and returns its verdict.
    fn write_report(&self) -> Result<String> {
        let _guard = self.report_lock.lock();
        let results = self.steps.iter().map(|step| Ok((step, self.state.load(step)?)));
        let results: Vec<(&Step, Record)> = results.collect::<Result<_>>()?;
        let path = self.state.report();
        fs::write(&path, report::render(&self.state.candidate, &results))
            .with_context(|| format!("failed to write {}", path.display()))?;
        Ok(report::verdict(&results))
    }
}

/// Removes the `CORACLE_` variables that are not [`INHERITED`].
fn remove_variables(command: &mut Command) {
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CORACLE_") && !INHERITED.contains(&name.as_str()) {
            command.env_remove(name);
        }
    }
}

/// Wraps a command so that its process group is terminated after `limit`.
fn with_time_limit(command: &Command, limit: &str) -> Command {
    // `timeout` starts a new process group, which Ctrl-C does not reach. It forwards the signal for its parent's exit.
    let mut limited = Command::new("setpriv");
    limited.args(["--pdeathsig=TERM", "timeout", "--verbose", "--kill-after=1m", limit]);
    limited.arg(command.get_program()).args(command.get_args());

    if let Some(dir) = command.get_current_dir() {
        limited.current_dir(dir);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

/// Runs a command with a log file in `dir`. Returns whether it succeeded, and its output.
fn run_logged(command: &mut Command, dir: &Path) -> Result<(bool, String)> {
    let log = File::create(dir.join(LOG))?;
    command.stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log);
    let status =
        command.status().with_context(|| format!("failed to run {}", command.get_program().display()))?;
    Ok((status.success(), String::from_utf8_lossy(&fs::read(dir.join(LOG))?).into_owned()))
}

/// Returns the checked-out commit, or an error if any file differs from it.
fn clean_commit(root: &Path) -> Result<String> {
    let changes = dist::git(root, &["status", "--porcelain", "--untracked-files=normal"])?;
    ensure!(changes.is_empty(), "the checkout has uncommitted changes:\n{changes}");
    dist::git(root, &["rev-parse", "HEAD"])
}

/// Describes the hardware and the kernel, without the host name.
fn machine() -> Result<String> {
    let facts = fs::read_to_string("/proc/cpuinfo")? + &fs::read_to_string("/proc/meminfo")?;
    let fact = |name| facts.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim()));
    let memory_kib: f64 =
        fact("MemTotal").context("invalid /proc/meminfo")?.trim_end_matches(" kB").parse()?;
    Ok(format!(
        "{} CPUs ({}), {:.0} GiB of memory, {}",
        thread::available_parallelism()?,
        fact("model name").unwrap_or("unknown model"),
        memory_kib / 1024.0 / 1024.0,
        stdout(Command::new("uname").arg("-srm"))?.trim()
    ))
}

/// Fails unless the commits since `built_from` change only tests, benchmarks and documentation.
fn check_same_sources(root: &Path, built_from: &str) -> Result<()> {
    let excluded = [
        ":!docs",
        ":!tests",
        ":!crates/dev/bench",
        ":!crates/dev/differential",
        ":(exclude,glob)crates/*/*/tests/**",
        ":(exclude,glob)*.md",
    ];
    let diff = ["diff", "--name-only", "--no-renames", built_from, "HEAD", "--"];
    let changed = dist::git(root, &[&diff[..], &excluded].concat())?;
    if !changed.is_empty() {
        return Err(anyhow!(
            "the binary was built from {built_from:.8}, before these files changed:\n{changed}"
        ))
        .hint("build a new binary with `cargo xtask dist`");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn time_limit_fails_a_hung_command() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let run = |script: &str, limit: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir("/").env("ADDED", "added").env_remove("HOME");
            run_logged(&mut with_time_limit(&command, limit), dir.path())
        };

        let (is_success, output) = run("echo $(pwd) $ADDED; echo ${HOME-removed} >&2", STEP_TIMEOUT)?;
        assert_eq!((is_success, output.as_str()), (true, "/ added\nremoved\n"));

        let (is_success, output) = run("sleep 300; echo survived", "0.1s")?;
        assert!(!is_success && !output.contains("survived"), "{output}");
        Ok(())
    }

    #[test]
    fn accepts_an_older_binary_only_if_its_sources_are_unchanged() -> Result<()> {
        let repository = tempfile::tempdir()?;
        let root = repository.path();
        let commit = |path: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().context("no parent")?)?;
            fs::write(path, "")?;
            dist::git(root, &["add", "."])?;
            let settings =
                ["-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false"];
            dist::git(root, &[&settings[..], &["commit", "--message=change"]].concat())?;
            dist::git(root, &["rev-parse", "HEAD"])
        };
        dist::git(root, &["init", "--quiet"])?;

        let mut built_from = commit("Cargo.toml")?;
        for (path, is_accepted) in [
            ("CHANGELOG.md", true),
            ("docs/reference/known-issues.md", true),
            ("tests/support/src/lib.rs", true),
            ("crates/cli/coracle/tests/e2e/up.rs", true),
            ("crates/dev/bench/src/page/text/http.md", true),
            ("crates/dev/differential/regressions/rules.jsonl", true),
            ("crates/cli/coracle/src/main.rs", false),
            ("Cargo.lock", false),
            ("ui/src/main.tsx", false),
        ] {
            let next = commit(path)?;
            assert_eq!(check_same_sources(root, &built_from).is_ok(), is_accepted, "{path}");
            built_from = next;
        }
        Ok(())
    }
}
