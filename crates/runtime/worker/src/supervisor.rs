//! Starts, measures and kills the workers of all nodes in this process.
//!
//! It has its own thread, so that a busy node still enforces limits. The kernel kills the workers when that thread
//! ends. Without workers, it does not wake up.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_confinement::{Level, Support};
use coracle_engine::HostError;
use coracle_engine::code::{CodeLoader, CodeSource as _};
use coracle_engine::config::{Engines, SLOTS};
use coracle_engine::load_cache::{LoadCache, SharedLoad};
use coracle_images::Digest;
use coracle_util::budget::Resource;
use coracle_wasi::account::{BudgetUsage, Capacity, NodeAccount};
use coracle_wasi::exit::KILLED;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cpu::CpuSharing;
use crate::memory::{self, Candidate, Relief, Sample};
use crate::process::{PodEntry, STATS_TIMEOUT, WorkerProcess};
use crate::protocol::WorkerCall;
use crate::shared_code::{self, SharedCode};

/// The size of a worker's instance pool. Each slot adds to its memory and its startup time.
const WORKER_SLOTS: u32 = 1000;

/// The node's descriptors for a pod with one listening container, with a margin.
const DESCRIPTORS_PER_POD: u64 = 5;

/// The time between two checks that a worker responds.
const PING_PERIOD: Duration = Duration::from_secs(5);

/// A worker is also pinged when its size has changed by this many bytes, so that it releases what it no longer uses.
const PING_GROWTH_BYTES: u64 = 16 << 20;

/// The time that a killed container gets to release its memory, before the next one is killed.
const RECLAIM_PERIOD: Duration = Duration::from_millis(40);

/// Maximum threads of a worker, far more than it needs. It is then killed, before the user's limit is reached.
const THREADS_MAX: u64 = 1024;

/// A worker can add this many lines of this many bytes to the node's log per [`PING_PERIOD`]. Others are dropped.
const LOG_LINES_MAX: u32 = 100;
const LOG_LINE_BYTES_MAX: u64 = 2048;

static SHARED: Mutex<Weak<Supervisor>> = Mutex::new(Weak::new());

pub(crate) struct Supervisor {
    pub(crate) account: NodeAccount,
    pub(crate) worker_slots: u32,
    pub(crate) confinement: Level,
    pub(crate) code: Arc<LoadCache<Digest, SharedCode>>,
    cpu: Arc<CpuSharing>,
    runtime: Handle,
    state: Mutex<State>,
    _stop: DropGuard,
}

#[derive(Default)]
struct State {
    workers: Vec<Measured>,
    /// The counters of the workers that have exited.
    retired: BudgetUsage,
    reclaimed_at: Option<Instant>,
}

struct Measured {
    process: Arc<WorkerProcess>,
    candidate: Candidate,
}

impl Supervisor {
    /// Returns the supervisor of this process, starting it if needed.
    pub(crate) fn shared() -> Result<Arc<Self>, HostError> {
        let mut shared = SHARED.lock();
        if let Some(existing) = shared.upgrade() {
            return Ok(existing);
        }
        // Workers inherit the limits of this process, and a small address space indicates a small device.
        let (_, worker_slots) = Engines::new(WORKER_SLOTS)?;
        let slots = if worker_slots < WORKER_SLOTS { worker_slots } else { SLOTS };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut capacity = Capacity::detect(slots);
        let stop = CancellationToken::new();
        capacity.instances = capacity.instances.min(capacity.descriptors / DESCRIPTORS_PER_POD);
        let supervisor = Arc::new(Self {
            account: NodeAccount::for_workers(capacity),
            worker_slots,
            confinement: Support::detect().level(),
            code: LoadCache::new(capacity.memory_bytes, SharedCode::bytes),
            cpu: Arc::default(),
            runtime: runtime.handle().clone(),
            state: Mutex::default(),
            _stop: stop.clone().drop_guard(),
        });
        runtime.spawn(Arc::clone(&supervisor.cpu).run());
        std::thread::Builder::new()
            .name("supervisor".to_owned())
            .spawn(move || runtime.block_on(stop.cancelled()))?;
        *shared = Arc::downgrade(&supervisor);
        Ok(supervisor)
    }

    pub(crate) fn load_code(&self, loader: CodeLoader, module: Digest) -> SharedLoad<SharedCode> {
        if self.code.is_loaded(&module) {
            loader.count_reuse();
        } else {
            loader.join(module);
        }
        let load = SharedCode::load(loader, module, self.account.budget().clone());
        self.code.get_or_load(module, &Handle::current(), Box::pin(load))
    }

    pub(crate) async fn budget_usage(&self) -> BudgetUsage {
        let processes: Vec<_> =
            self.state.lock().workers.iter().map(|worker| Arc::clone(&worker.process)).collect();
        let pings: Vec<_> =
            processes.iter().map(|process| timeout(STATS_TIMEOUT, self.ping(process))).collect();
        futures::future::join_all(pings).await;
        let mut usage = BudgetUsage::of(&self.account);
        let state = self.state.lock();
        usage.add(state.retired);
        state.workers.iter().for_each(|worker| usage.add(*worker.process.budget_usage.lock()));
        usage
    }

    /// Runs `command` as `process`, until it exits or is to be killed.
    pub(crate) fn spawn(self: &Arc<Self>, mut command: Command, process: Arc<WorkerProcess>) {
        let supervisor = Arc::clone(self);
        self.runtime.spawn(async move {
            let _exited = process.exited.clone().drop_guard();
            let spawned = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
            drop(command);
            match spawned {
                Ok(child) => supervisor.supervise(child, &process).await,
                Err(error) => process.fail(KILLED, "WorkerCrashed", &format!("failed to start: {error}")),
            }
        });
    }

    async fn supervise(&self, mut child: Child, process: &Arc<WorkerProcess>) {
        let pid = child.id().unwrap_or_default();
        tracing::debug!(namespace = %process.namespace, pid, "started worker process");
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(forward_log(stderr, process.namespace.clone()));
        }
        let candidate = Candidate { worker_score: Some(0), ..Candidate::default() };
        self.state.lock().workers.push(Measured { process: Arc::clone(process), candidate });

        self.cpu.add(Arc::clone(process), pid);

        let grown = Notify::new();
        let mut oom_kills = kernel_oom_kills();
        let ping = async {
            loop {
                self.ping(process).await;
                let _ = timeout(PING_PERIOD, grown.notified()).await;
                oom_kills = kernel_oom_kills();
            }
        };
        tokio::select! {
            biased;
            () = process.ending.cancelled() => {}
            _ = child.wait() => {}
            measured = self.enforce_limits(pid, process, &grown) => if let Err(error) = measured {
                process.fail(KILLED, "WorkerCrashed", &format!("could not be measured: {error}"));
            },
            () = ping => {}
        }

        self.retire(process);
        // Fails only if it has already exited.
        let _ = child.start_kill();
        if let Ok(status) = child.wait().await {
            report_exit(process, status, kernel_oom_kills() > oom_kills);
        }
    }

    async fn ping(&self, process: &Arc<WorkerProcess>) {
        // A worker cannot claim more than it was measured to have.
        let volumes = |worker: &Measured| {
            worker.process.budget_usage.lock().used(Resource::VolumeMemory).min(worker.candidate.bytes)
        };
        let foreign = self
            .state
            .lock()
            .workers
            .iter()
            .filter(|worker| !Arc::ptr_eq(&worker.process, process))
            .map(volumes)
            .sum();
        process.ping(foreign).await;
    }

    fn retire(&self, process: &Arc<WorkerProcess>) {
        process.code.lock().clear();
        self.cpu.remove(process);
        let mut state = self.state.lock();
        state.workers.retain(|worker| !Arc::ptr_eq(&worker.process, process));
        state.retired.add(process.budget_usage.lock().counters());
    }

    /// Measures a worker periodically, and more often the closer it is to a limit. Returns when it exits.
    async fn enforce_limits(&self, pid: u32, process: &Arc<WorkerProcess>, grown: &Notify) -> io::Result<()> {
        // Kept open, so that measuring works even when the node has run out of descriptors.
        let status = File::open(format!("/proc/{pid}/status"))?;
        let node_score: i64 = std::fs::read_to_string("/proc/self/oom_score_adj")
            .map_or(0, |text| text.trim().parse().unwrap_or(0).max(0));
        let mut buffer = vec![0; 16 << 10];
        let mut limit = 0;
        let mut kernel_score = 0;
        let mut pinged_at_bytes = 0;
        loop {
            let length = status.read_at(&mut buffer, 0)?;
            let Some(Sample { bytes, threads }) = Sample::parse(&String::from_utf8_lossy(&buffer[..length]))
            else {
                return Ok(());
            };

            if bytes.abs_diff(pinged_at_bytes) > PING_GROWTH_BYTES {
                pinged_at_bytes = bytes;
                grown.notify_one();
            }

            let allowance = self.allowance(process);
            limit = memory::next_limit(limit, allowance, bytes);
            if bytes > limit {
                let what = format!(
                    "used {} MiB of memory, but its pods' limits allow {} MiB",
                    bytes.div_ceil(1 << 20),
                    limit >> 20
                );
                process.fail(KILLED, "OOMKilled", &what);
            } else if threads > THREADS_MAX {
                process.fail(KILLED, "WorkerCrashed", &format!("started more than {THREADS_MAX} threads"));
            }

            let mut candidate = candidate(process, bytes, allowance);
            if shared_code::exceeds_pod_limits(process, bytes) {
                candidate.worker_score = None;
            }
            // The kernel must prefer any worker to the node, and a compiler to any worker.
            let wanted =
                node_score + (1000 - node_score) * (1500 + candidate.worker_score.unwrap_or(1000)) / 4000;
            if std::mem::replace(&mut kernel_score, wanted) != wanted
                && let Err(error) = std::fs::write(format!("/proc/{pid}/oom_score_adj"), wanted.to_string())
            {
                tracing::debug!(pid, %error, "failed to set oom_score_adj of worker process");
            }

            let free = self.relieve_pressure(Measured { process: Arc::clone(process), candidate });
            sleep(memory::period(free.min(limit.saturating_sub(bytes)))).await;
        }
    }

    fn allowance(&self, process: &WorkerProcess) -> u64 {
        let code = shared_code::held_bytes(process);
        // A worker decodes the metadata of shared code. Without Landlock, it must also copy components.
        let private = if self.confinement == Level::Partial { code * 2 } else { code / 4 };
        let pods = process.pods();
        let budgets = || pods.iter().map(|pod| pod.parts.account.budget());

        // What clients can make a worker hold must not get it killed. Each of its sockets has a descriptor here.
        let clients = match budgets().map(|budget| budget.used(Resource::Descriptors)).sum::<u64>() {
            0 => 0,
            sockets => self.account.capacity.client_bytes() + sockets * Capacity::CONNECTION_BYTES,
        };
        memory::allowance(budgets().map(|budget| budget.limit(Resource::Memory)), private + clients)
    }

    /// Records a measurement, and acts if the node is out of memory. Returns the free memory in bytes.
    fn relieve_pressure(&self, measured: Measured) -> u64 {
        let State { workers, reclaimed_at, .. } = &mut *self.state.lock();
        if let Some(entry) = workers.iter_mut().find(|worker| Arc::ptr_eq(&worker.process, &measured.process))
        {
            *entry = measured;
        }
        let alive: Vec<_> = workers.iter().filter(|worker| !worker.process.ending.is_cancelled()).collect();
        let sizes: Vec<_> = alive.iter().map(|worker| worker.candidate).collect();
        let capacity = || {
            self.account.capacity.memory_bytes.saturating_sub(self.account.budget().used(Resource::Memory))
        };

        // Unused code is released first, which may make a kill unnecessary.
        if memory::relieve(&sizes, capacity()).is_some() {
            self.code.evict_unused();
        }
        match memory::relieve(&sizes, capacity()) {
            Some(Relief::KillWorker(index)) => {
                alive[index].process.fail(
                    KILLED,
                    "OOMKilled",
                    "was killed because the node is out of memory",
                );
            }
            Some(Relief::KillContainers { index, bytes })
                if reclaimed_at.is_none_or(|at| at.elapsed() > RECLAIM_PERIOD) =>
            {
                *reclaimed_at = Some(Instant::now());
                let process = Arc::clone(&alive[index].process);
                tokio::spawn(async move {
                    process.call::<()>(&process.control, &WorkerCall::Reclaim(bytes)).await
                });
            }
            _ => {}
        }
        memory::free(&sizes, capacity())
    }
}

fn candidate(process: &WorkerProcess, bytes: u64, allowance: u64) -> Candidate {
    let pods = process.pods();
    let score = |pod: &Arc<PodEntry>| pod.oom_score_adj.load(Ordering::Relaxed).clamp(-1000, 1000);
    Candidate {
        bytes,
        code_bytes: shared_code::held_bytes(process),
        container_score: pods.iter().filter(|pod| !pod.containers().is_empty()).map(score).max(),
        worker_score: if bytes <= allowance { pods.iter().map(score).min() } else { None },
    }
}

/// Records why a worker has exited, unless the node has killed it.
fn report_exit(process: &WorkerProcess, status: ExitStatus, has_kernel_oom_kill: bool) {
    if status.signal() == Some(libc::SIGKILL) && has_kernel_oom_kill {
        return process.fail(KILLED, "OOMKilled", "was killed by the kernel for lack of memory");
    }
    // A zero would report the containers as successful.
    let code = status.signal().map_or_else(|| status.code().unwrap_or(0).max(1), |signal| 128 + signal);
    process.fail(code, "WorkerCrashed", &format!("exited unexpectedly ({status})"));
}

/// How many processes the kernel's OOM killer has killed since boot.
fn kernel_oom_kills() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/vmstat").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

/// Copies a worker's warnings and panics to the node's log.
async fn forward_log(stderr: ChildStderr, namespace: String) {
    let mut stderr = BufReader::new(stderr);
    let mut line = Vec::new();
    let mut since = Instant::now();
    let mut lines = 0;
    while (&mut stderr)
        .take(LOG_LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await
        .is_ok_and(|count| count > 0)
    {
        if since.elapsed() > PING_PERIOD {
            since = Instant::now();
            lines = 0;
        }
        if lines < LOG_LINES_MAX {
            lines += 1;
            tracing::warn!(%namespace, output = ?String::from_utf8_lossy(line.trim_ascii()), "worker process reported a problem");
        } else {
            stderr.consume(stderr.buffer().len());
            // A flood must not keep this thread busy.
            sleep(Duration::from_millis(10)).await;
        }
        line.clear();
    }
}
