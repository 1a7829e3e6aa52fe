//! Runs a dozen malicious guests at a time next to one that serves requests.
//!
//! `SOAK_SECONDS=60 cargo test -p coracle-cri-server --test cri soak` runs for a minute and also checks the
//! process and its worker for leaks, so no other test may run in it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::*;
use futures::future::join_all;

use crate::support::{Node, container, exec, idle_container, uses_workers, with_memory_limit, workers_of};

/// The default number of rounds.
const ROUNDS: usize = 3;
/// Tolerated memory variation between rounds, in 4 KiB pages.
const PAGES_MAX: u64 = 16_384;

/// A container's program and arguments, and its expected exit.
type Scenario = (&'static str, &'static [&'static str], Outcome);

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// Exits with this code.
    Code(i32),
    /// Trapped.
    Trap,
    /// OOM-killed.
    OomKilled,
    /// Runs until stopped.
    Stopped,
}

const SCENARIOS: [Scenario; 12] = [
    ("crash", &["unreachable"], Outcome::Trap),
    ("crash", &["stack"], Outcome::Trap),
    ("crash", &["memory"], Outcome::Trap),
    ("crash", &["panic"], Outcome::Trap),
    ("memhog", &[], Outcome::OomKilled),
    ("spin", &[], Outcome::Stopped),
    ("spin", &[], Outcome::Stopped),
    // Exceeding the disk quota, and a symlink loop.
    ("toolbox", &["sh", "-c", "dd if=/dev/zero of=/tmp/full bs=4k count=100"], Outcome::Code(1)),
    ("cli", &["symlink:/tmp/a=/tmp/b", "symlink:/tmp/b=/tmp/a", "cat:/tmp/a"], Outcome::Code(1)),
    ("cli", &["cat:/../../../../etc/shadow"], Outcome::Code(1)),
    ("cli", &["lines:20000"], Outcome::Code(0)),
    ("tcp-echo", &["call", "127.0.0.1", "1", "x"], Outcome::Code(1)),
];

async fn run_scenario(node: &Node, round: usize, number: usize, (sample, args, end): Scenario) {
    let pod = node.sandbox(&format!("{sample}-{round}-{number}")).await;
    let mut config = with_memory_limit(container(sample, args), 64 << 20);
    config.annotations.insert("runtime.coracle.dev/ephemeral-storage-bytes".to_owned(), "100000".to_owned());
    let id = pod.run(config).await;
    if end == Outcome::Stopped {
        pod.wait_for_log(sample, |lines| !lines.is_empty()).await;
        node.stop_container(&id, 0).await;
    }
    let status = node.exited(&id).await;
    let is_due = match end {
        Outcome::Code(code) => status.exit_code == code,
        Outcome::Trap => status.exit_code == 139 || status.exit_code == 134,
        Outcome::OomKilled => status.reason == "OOMKilled",
        Outcome::Stopped => status.exit_code == 137,
    };
    assert!(is_due, "{sample} {args:?}: {status:?}, {:?}", pod.log(sample).last());
    let remove = RemovePodSandboxRequest { pod_sandbox_id: pod.id.clone() };
    node.runtime.clone().remove_pod_sandbox(remove).await.unwrap();
}

/// Open files and pages of memory of this process and its worker.
fn resource_usage() -> (usize, u64) {
    let workers = workers_of("default");
    assert_eq!(workers.len(), usize::from(uses_workers()), "{workers:?}");
    let mut files = 0;
    let mut pages = 0;
    for pid in workers.into_iter().chain([std::process::id().cast_signed()]) {
        files += std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        let memory = std::fs::read_to_string(format!("/proc/{pid}/statm")).unwrap();
        pages += memory.split(' ').nth(1).unwrap().parse::<u64>().unwrap();
    }
    (files, pages)
}

// Threat model: Runaway guests
#[tokio::test(flavor = "multi_thread")]
async fn hostile_guests_do_not_affect_others() {
    let duration =
        std::env::var("SOAK_SECONDS").ok().and_then(|text| text.parse().ok()).map(Duration::from_secs);
    let node = Node::start().await;
    let neighbor = node.sandbox("neighbour").await;
    neighbor.run(container("hello", &[])).await;
    // Compiling the shell's commands can take longer than a scenario may.
    let shell = neighbor.run(idle_container("toolbox")).await;
    exec(&node, &shell, &["dd", "if=/dev/null"], 0).await.unwrap();
    let over = AtomicBool::new(false);
    let requesting = async {
        let mut answers = 0;
        while !over.load(Ordering::Relaxed) {
            let response = neighbor.get(8080, "/").await;
            assert!(response.contains("Hello from neighbour"), "{response}");
            answers += 1;
        }
        answers
    };
    let harming = async {
        let begun = Instant::now();
        let mut round = 0;
        let mut before = None;
        while duration.map_or(round < ROUNDS, |duration| begun.elapsed() < duration) {
            let actions = SCENARIOS.into_iter().enumerate();
            join_all(actions.map(|(number, scenario)| run_scenario(&node, round, number, scenario))).await;
            round += 1;
            if round == ROUNDS && duration.is_some() {
                before = Some(resource_usage());
            }
        }
        over.store(true, Ordering::Relaxed);
        (round, before)
    };
    let (answers, (rounds, before)) = tokio::join!(requesting, harming);
    assert!(answers >= rounds, "{answers} responses in {rounds} rounds");
    let left = node.runtime.clone().list_containers(ListContainersRequest::default()).await.unwrap();
    assert_eq!(left.into_inner().containers.len(), 2);
    if let Some((files, pages)) = before {
        let (files_now, pages_now) = resource_usage();
        println!(
            "{rounds} rounds, {answers} responses, files {files} -> {files_now}, pages {pages} -> {pages_now}"
        );
        assert!(
            files_now <= files + 8 && pages_now <= pages + PAGES_MAX,
            "file descriptors or memory leaked"
        );
    }
}
