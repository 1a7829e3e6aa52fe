//! The soak test: three servers and an agent under churn, traffic, and faults, while their resource use is sampled.
//!
//! Only the third server is ever killed, so that leaks accumulate in the other processes.

mod cluster;
mod workloads;

use std::cell::RefCell;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::sleep;

use self::cluster::{Cluster, NODE};
use self::workloads::Workload;
use crate::client::TIMEOUT;
use crate::machine::disk_use_mb;
use crate::options::Sizes;
use crate::programs::Build;
use crate::results::{Resource, Soak, rounded};
use crate::servers::{DATA_DIR, Server};
use crate::system::{RELAXED, System};

/// Ticks between samples, and between scrapes.
const SAMPLE_TICKS: f64 = 10.0;
/// Ticks between faults. Every fault occurs several times during the warm-up.
const FAULT_TICKS: f64 = 40.0;
const SCRAPE: &str = "Scrape metrics";
const RESTART: &str = "Kill and restart a server";
const SUSPEND: &str = "Suspend a process";

pub async fn run(build: &Build, sizes: &Sizes) -> Result<Soak> {
    let (cluster, mut victim) = Cluster::start(build).await?;
    workloads::deploy(&cluster).await?;
    let names = Workload::ALL.map(Workload::name).into_iter().chain([SCRAPE, RESTART, SUSPEND]);
    let activities = names.map(|name| (name.to_owned(), Default::default())).collect();
    let results = RefCell::new(Soak { activities, ..Soak::default() });
    let run = Run { cluster, sizes, started_at: Instant::now(), results };
    let victim_dir = victim.system.dir().join(DATA_DIR);
    let load = async {
        let workloads = join_all(Workload::ALL.map(|workload| run.repeat(workload)));
        tokio::join!(workloads, run.scrape(), run.inject_faults(build, &mut victim))
    };
    tokio::select! {
        result = run.sample(&victim_dir) => result?,
        _ = load => {}
    }
    let minutes = rounded(run.minutes());
    Ok(Soak { minutes, ..run.results.into_inner() })
}

struct Run<'a> {
    cluster: Cluster,
    sizes: &'a Sizes,
    started_at: Instant,
    results: RefCell<Soak>,
}

impl Run<'_> {
    /// Samples until the time is up. A short run continues until each activity has succeeded once.
    async fn sample(&self, victim_dir: &Path) -> Result<()> {
        let duration = self.sizes.soak_minutes as f64;
        loop {
            for (name, system) in self.cluster.survivors() {
                self.record(name, Resource::Memory, system.memory()?.anonymous);
                self.record(name, Resource::Descriptors, system.main()?.count("fd")? as f64);
                self.record(name, Resource::Threads, system.main()?.count("task")? as f64);
                self.record(name, Resource::Disk, disk_use_mb(&system.dir().join(DATA_DIR))?);
            }
            self.record("server-3", Resource::Disk, disk_use_mb(victim_dir)?);
            let has_run_all =
                self.results.borrow().activities.values().all(|attempts| attempts.succeeded > 0);
            let overtime = if has_run_all { 0.0 } else { 2.0 * TIMEOUT.as_secs_f64() / 60.0 };
            if self.minutes() >= duration + overtime {
                return Ok(());
            }
            self.wait(SAMPLE_TICKS).await;
        }
    }

    async fn repeat(&self, workload: Workload) {
        for iteration in (0_u64..).take_while(|_| self.is_due(workload.name())) {
            self.count(workload.name(), workload.run(&self.cluster, iteration).await);
            self.wait(workload.pause_ticks()).await;
        }
    }

    async fn scrape(&self) {
        let [first, second] = &self.cluster.servers;
        let node = ["", "/cadvisor", "/probes", "/resource"]
            .map(|suffix| format!("/api/v1/nodes/{NODE}/proxy/metrics{suffix}"));
        let server = ["/metrics", "/metrics/objects"].map(str::to_owned);
        while self.is_due(SCRAPE) {
            for (name, through, paths) in
                [("server-1", first, &server[..]), ("server-2", second, &server), ("agent", first, &node)]
            {
                let series = count_series(through, paths).await;
                self.count(
                    SCRAPE,
                    series.map(|count| self.record(name, Resource::MetricSeries, count as f64)),
                );
            }
            self.wait(SAMPLE_TICKS).await;
        }
    }

    async fn inject_faults(&self, build: &Build, victim: &mut Server) {
        let [first, second] = &self.cluster.servers;
        while self.is_due(RESTART) || self.is_due(SUSPEND) {
            self.wait(FAULT_TICKS).await;
            victim.system.kill_main();
            self.wait(5.0).await;
            self.count(RESTART, victim.restart(build).await);
            // Eight seconds make an agent drop its uplink. The first server's pause is shorter than the lease of
            // its controllers, since moving them would look like a leak in the server that takes over.
            for (system, ticks) in [(&second.system, 8.0), (&self.cluster.agent, 3.0), (&first.system, 3.0)] {
                self.wait(FAULT_TICKS).await;
                self.count(SUSPEND, self.suspend(system, ticks).await);
            }
        }
    }

    /// Stops a process for a while, and then waits for the servers to recover.
    async fn suspend(&self, system: &System, ticks: f64) -> Result<()> {
        system.main()?.signal(Signal::STOP)?;
        self.wait(ticks).await;
        system.main()?.signal(Signal::CONT)?;
        for server in &self.cluster.servers {
            server
                .system
                .wait_for("/readyz", RELAXED, async || server.admin().await?.text("/readyz").await)
                .await?;
        }
        Ok(())
    }

    /// Whether there is time left, or the activity has yet to succeed.
    fn is_due(&self, activity: &str) -> bool {
        self.minutes() < self.sizes.soak_minutes as f64
            || self.results.borrow().activities[activity].succeeded == 0
    }

    fn count(&self, activity: &str, result: Result<()>) {
        let mut results = self.results.borrow_mut();
        let attempts = results.activities.entry(activity.to_owned()).or_default();
        match result {
            Ok(()) => attempts.succeeded += 1,
            Err(error) => {
                attempts.failed += 1;
                eprintln!("soak: minute {:.1}: {activity}: {error:#}", self.minutes());
            }
        }
    }

    fn record(&self, process: &str, resource: Resource, value: f64) {
        self.results.borrow_mut().add(process, resource, self.minutes(), value);
    }

    fn minutes(&self) -> f64 {
        self.started_at.elapsed().as_secs_f64() / 60.0
    }

    async fn wait(&self, ticks: f64) {
        sleep(self.sizes.ticks(ticks)).await;
    }
}

/// Counts the samples at `paths`.
async fn count_series(server: &Server, paths: &[String]) -> Result<usize> {
    let api = server.admin().await?;
    let mut count = 0;
    for path in paths {
        let text = api.text(path).await?;
        count += text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).count();
    }
    Ok(count)
}
