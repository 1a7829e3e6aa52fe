//! Helpers for whole-binary benchmarks: starting it, reading its memory and CPU time, and medians.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};

/// The measurements of one run, by name.
pub type Measurements = Vec<(String, f64)>;

/// Runs the benchmark `CORACLE_BENCH_RUNS` times (default 5) and prints each figure and the medians.
pub fn medians(one_run: impl Fn() -> Measurements) {
    let runs = std::env::var("CORACLE_BENCH_RUNS").ok().and_then(|r| r.parse().ok()).unwrap_or(5);
    let mut table: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for run in 1..=runs {
        for (name, value) in one_run() {
            println!("run {run}: {name} = {value:.3}");
            table.entry(name).or_default().push(value);
        }
    }
    println!("\nmedian of {runs} runs");
    for (name, mut values) in table {
        values.sort_by(f64::total_cmp);
        println!("{name:<48} {:>10.3}", values[values.len() / 2]);
    }
}

/// Parses an environment variable as a number, or returns `default` if it is unset.
pub fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |number| number.parse().unwrap())
}

/// The median of some values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The binary under test. `CORACLE_BENCH_PROGRAM` overrides the one Cargo built.
pub fn program() -> Command {
    Command::new(
        std::env::var_os("CORACLE_BENCH_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_coracle").into()),
    )
}

/// A running `coracle up` process, killed on drop.
pub struct Up(Child);

impl Up {
    /// Starts a cluster. Returns the time to ready in milliseconds and the process.
    pub fn start(data: &Path, arguments: &[&str]) -> (f64, Self) {
        let started_at = Instant::now();
        let mut child = program()
            .args(["up", "--port", "0", "--data-dir"])
            .arg(data)
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = lines.find(|l| l.as_ref().unwrap().starts_with("ready in ")).is_some();
        let ms = started_at.elapsed().as_secs_f64() * 1e3;
        assert!(ready, "the cluster did not start");
        // Keep draining the process's output so that its pipe stays open.
        std::thread::spawn(move || lines.for_each(drop));
        (ms, Self(child))
    }

    /// Like `start`, for an ephemeral cluster. Also returns the kubeconfig path.
    pub fn ephemeral(arguments: &[&str]) -> (f64, Self, PathBuf) {
        let started_at = Instant::now();
        let mut command = program();
        command.args(["up", "--ephemeral", "--port", "0", "--node-ip", "auto", "-o", "json"]).args(arguments);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
        let ms = started_at.elapsed().as_secs_f64() * 1e3;
        let ready: serde_json::Value =
            serde_json::from_str(&line.expect("the cluster did not start").unwrap()).unwrap();
        (ms, Self(child), ready["kubeconfig"].as_str().unwrap().into())
    }

    /// Proportional set size: shared pages are divided among the processes that map them.
    pub fn pss_mb(&self) -> f64 {
        self.memory_mb("smaps_rollup", "Pss:", "Pss:")
    }

    /// Resident set size. Only the anonymous memory of workers is added, because they map the same binary.
    pub fn rss_mb(&self) -> f64 {
        self.memory_mb("status", "VmRSS:", "RssAnon:")
    }

    /// User and system time of the process and its workers so far, in seconds.
    pub fn cpu_s(&self) -> f64 {
        cpu_s(self.0.id()) + self.children().into_iter().filter_map(try_cpu_s).sum::<f64>()
    }

    fn memory_mb(&self, file: &str, field: &str, child_field: &str) -> f64 {
        let read = |pid: u32, field: &str| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
            let line = text.lines().find_map(|line| line.strip_prefix(field))?;
            line.trim().trim_end_matches(" kB").parse::<f64>().ok()
        };
        let children: f64 = self.children().into_iter().filter_map(|pid| read(pid, child_field)).sum();
        (read(self.0.id(), field).unwrap() + children) / 1000.0 * 1.024
    }

    /// The child processes, which may exit at any time.
    fn children(&self) -> Vec<u32> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id())).unwrap().flatten();
        let lists = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
        lists.collect::<String>().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// User and system time of a process and its exited children so far, in seconds.
pub fn cpu_s(pid: u32) -> f64 {
    try_cpu_s(pid).unwrap()
}

fn try_cpu_s(pid: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: f64 = fields[11..15].iter().map(|field| field.parse::<f64>().unwrap()).sum();
    Some(ticks / rustix::param::clock_ticks_per_second() as f64)
}

/// Median of 50 appends of 4 KiB, each with fdatasync.
pub fn fsync_ms(dir: &Path) -> f64 {
    let mut file = std::fs::File::create(dir.join("fsync")).unwrap();
    let mut times: Vec<f64> = (0..50)
        .map(|_| {
            let started_at = Instant::now();
            file.write_all(&[7; 4096]).unwrap();
            file.sync_data().unwrap();
            started_at.elapsed().as_secs_f64() * 1e3
        })
        .collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}
