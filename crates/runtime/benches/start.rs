//! Start-up latency and memory footprint: `cargo bench -p coracle-runtime --bench start`.
//!
//! Drives an in-process node over its CRI socket and prints: time to ready, time from CreateContainer to
//! running with cached code, container starts per second, memory per container, and idle CPU usage.
//! `CORACLE_BENCH_CONTAINERS=10000` overrides the default of 500 containers of each kind.
#![allow(clippy::unwrap_used, missing_docs)]
// CRI messages are large, and benchmarks do not box their futures.
#![allow(clippy::large_futures)]

mod node;

use std::time::{Duration, Instant};

use node::{Node, cpu, memory_kib, ms};

#[tokio::main]
async fn main() {
    let count = std::env::var("CORACLE_BENCH_CONTAINERS").map_or(500, |count| count.parse().unwrap());
    println!("memory before                     {:>9} KiB", memory_kib());
    let started_at = Instant::now();
    let mut node = Node::start().await;
    println!("ready                             {:>9.1} ms", ms(started_at.elapsed()));
    println!("memory ready                      {:>9} KiB", memory_kib());
    for sample in ["hello", "cli"] {
        let pod = node.sandbox(&format!("first-{sample}")).await;
        let started_at = Instant::now();
        node.run(&pod, sample).await;
        println!("first {sample:<10} compile and start  {:>8.1} ms", ms(started_at.elapsed()));
    }
    println!("memory with both compiled         {:>9} KiB", memory_kib());
    idle("idle, one hello").await;
    for sample in ["hello", "tcp-echo"] {
        starts(&mut node, sample, count).await;
        idle(&format!("idle, with {count} {sample}")).await;
    }
    node.stop().await;
}

/// Starts many containers sequentially, each in its own sandbox.
async fn starts(node: &mut Node, sample: &str, count: usize) {
    let before = memory_kib();
    let mut times = Vec::new();
    let started_at = Instant::now();
    for number in 0..count {
        let pod = node.sandbox(&format!("{sample}-{number}")).await;
        let started_at = Instant::now();
        node.run(&pod, sample).await;
        times.push(started_at.elapsed());
    }
    let total = started_at.elapsed();
    times.sort();
    println!("{sample:<9} create to running p50    {:>9.2} ms", ms(times[count / 2]));
    println!("{sample:<9} create to running p99    {:>9.2} ms", ms(times[count * 99 / 100]));
    println!("{sample:<9} sandbox+container rate   {:>9.0} /s", count as f64 / total.as_secs_f64());
    println!("{sample:<9} memory per container     {:>9} KiB", (memory_kib() - before) / count as i64);
}

async fn idle(what: &str) {
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = cpu();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let share = (cpu() - before).as_secs_f64() / 3.0 * 100.0;
    println!("{what:<33} {share:>9.2} % of a core, {} KiB", memory_kib());
}
