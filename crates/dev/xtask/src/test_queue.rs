//! Runs test binaries from one queue, so that a fixed number of tests is always running.
//!
//! Cargo runs one binary at a time, which leaves CPUs idle while each binary's last test finishes.

use std::cmp::Reverse;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::{failures, time_limit};

/// How many jobs the summary lists as the slowest.
const SLOWEST_JOBS: usize = 30;

/// One run of a test binary.
pub struct Job {
    /// The name of the only test, or else of the binary.
    pub name: String,
    pub is_single_test: bool,
    /// How many tests it runs at once.
    pub threads: usize,
    pub command: Command,
}

/// A job that has finished.
pub struct Finished {
    name: String,
    duration: Duration,
    /// The messages of the tests that failed, unless the job succeeded.
    pub failure: Option<String>,
}

/// Starts `jobs` in order, with at most `threads` tests at once, and prints the result of each job when it finishes.
pub fn run(jobs: Vec<Job>, threads: usize, time_limit: Duration) -> Vec<Finished> {
    let (release, released) = mpsc::channel::<usize>();
    let mut available = threads;
    let mut running = Vec::new();

    for job in jobs {
        let needed = job.threads.min(threads);
        while available < needed
            && let Ok(count) = released.recv()
        {
            available += count;
        }
        available -= needed;

        let permit = Permit { threads: needed, release: release.clone() };
        running.push(thread::spawn(move || {
            let _permit = permit;
            job.run(time_limit)
        }));
    }

    let join = |job: thread::JoinHandle<Finished>| {
        job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    };
    running.into_iter().map(join).collect()
}

/// Lists the slowest jobs with their durations.
pub fn slowest(finished: &[Finished]) -> String {
    let mut jobs: Vec<&Finished> = finished.iter().collect();
    jobs.sort_by_key(|job| Reverse(job.duration));

    let mut list = "Slowest tests and binaries:\n".to_owned();
    for job in jobs.into_iter().take(SLOWEST_JOBS) {
        list += &format!("{:5} s  {}\n", job.duration.as_secs(), job.name);
    }
    list
}

/// Returns a job's threads to the queue on drop.
struct Permit {
    threads: usize,
    release: mpsc::Sender<usize>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let _ = self.release.send(self.threads);
    }
}

impl Job {
    fn run(mut self, limit: Duration) -> Finished {
        let started_at = Instant::now();
        let outcome = time_limit::run(&mut self.command, limit, &mut std::io::sink());
        let duration = started_at.elapsed();

        let name = self.name;
        let (stdout, failure) = match outcome {
            Ok(outcome) => {
                let failure = describe_failure(&name, &outcome);
                (outcome.stdout, failure)
            }
            Err(error) => (String::new(), Some(format!("\nFAILED {name}\n    {error:#}\n"))),
        };

        // A single call keeps the output of concurrent jobs apart.
        let seconds = duration.as_secs_f64();
        if self.is_single_test && failure.is_none() {
            println!("test {name} ... ok <{seconds:.1}s>");
        } else {
            println!("\n{name} took {seconds:.1} s:{stdout}{}", failure.as_deref().unwrap_or_default());
        }
        Finished { name, duration, failure }
    }
}

fn describe_failure(name: &str, outcome: &time_limit::Outcome) -> Option<String> {
    if outcome.status.success() && outcome.timeouts.is_empty() {
        return None;
    }

    let messages = format!("{}{}", failures::report(&outcome.stdout), outcome.timeouts);
    if messages.is_empty() {
        // The binary has crashed.
        return Some(format!("\nFAILED {name}\n    {}\n", outcome.status));
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(120);

    fn job(threads: usize, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job { name: "job".to_owned(), is_single_test: false, threads, command }
    }

    #[test]
    fn jobs_overlap_only_within_the_limit() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut jobs = vec![
            job(
                1,
                "for attempt in $(seq 600); do [ -e second ] && exec touch first; sleep 0.1; done; exit 1",
            ),
            job(1, "touch second"),
            job(3, "test -e first"),
        ];
        for job in &mut jobs {
            job.command.current_dir(directory.path());
        }

        let finished = run(jobs, 2, LIMIT);
        assert_eq!(finished.iter().filter(|job| job.failure.is_none()).count(), 3);
        Ok(())
    }

    #[test]
    fn reports_failed_tests_and_crashes() {
        let jobs = vec![job(1, r"printf '\n---- a stdout ----\nError: x\n'; exit 101"), job(1, "exit 3")];
        let failures: Vec<String> = run(jobs, 1, LIMIT).into_iter().filter_map(|job| job.failure).collect();
        assert_eq!(failures, ["\nFAILED a\n    Error: x\n", "\nFAILED job\n    exit status: 3\n"]);
    }
}
