//! A single server on disks that lose power at any point or temporarily fail writes. Every acknowledged write
//! survives at its revision, no write survives partially, and the store reopens and serves.
//!
//! Each seed is a run with several power losses. `CORACLE_SIM_SEEDS=from..to` selects other seeds; a failing
//! seed prints how to reproduce it.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use coracle_store::{
    Embedded, EmbeddedConfig, KeyRange, Kv, Storage, WatchMessage, WatchRequest, clock::ManualClock,
};
use futures::future::join_all;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use crate::support::{
    check,
    disk::{Disk, DiskFault, Power},
    history::{CallOutcome, ClientOp, FinalState, History, Incarnation, Item, WatchEnd},
    perform::perform,
    sweep,
};

/// Virtual time limit for the store to serve again after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum lease TTL: after this long without renewal, all leases have expired.
const TTL_S_MAX: i64 = 20;

const KEYS: usize = 12;

#[test]
fn seeds_with_power_loss() {
    sweep::sweep("power_loss::single_seed_with_power_loss", 0..400);
}

#[test]
fn single_seed_with_power_loss() {
    sweep::isolated(sweep::seed_or(0), |seed| Scenario::new(seed).run(false));
}

#[test]
fn seeds_with_disk_faults() {
    sweep::sweep("power_loss::single_seed_with_disk_faults", 0..200);
}

#[test]
fn single_seed_with_disk_faults() {
    sweep::isolated(sweep::seed_or(0), |seed| Scenario::new(seed).run(true));
}

/// One seed's run: a store across all its restarts, and its simulated machine.
struct Scenario {
    rng: SmallRng,
    power: Power,
    log: Disk,
    state: Disk,
    clock: ManualClock,
    clock_ms: u64,
    history: Arc<Mutex<History>>,
    site: Incarnation,
    values: usize,
    leases: Vec<i64>,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let power = Power::default();
        Self {
            rng: SmallRng::seed_from_u64(seed),
            log: Disk::new(&power),
            state: Disk::new(&power),
            power,
            clock: ManualClock::default(),
            clock_ms: 0,
            history: Arc::default(),
            site: Incarnation { member: 1, start: 0 },
            values: 0,
            leases: Vec::new(),
        }
    }

    fn run(mut self, with_faults: bool) {
        for _ in 0..self.rng.random_range(2..6) {
            if self.rng.random_bool(0.8) {
                let changes = [20, 200, 1_000].choose(&mut self.rng).copied().unwrap_or(1);
                self.power.off_after(self.rng.random_range(0..changes));
            }
            self.start(with_faults, false);
        }
        self.start(with_faults, true);
        let violations = check::check(&self.history.lock().unwrap());
        for violation in &violations {
            eprintln!("{violation}");
        }
        assert!(violations.is_empty(), "{} violations, the first: {}", violations.len(), violations[0]);
    }

    /// Runs the store until a power loss or the end of the test.
    fn start(&mut self, with_faults: bool, last: bool) {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        self.site.start += 1;
        let power = self.power.clone();
        let mut store = None;
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.open_and_serve(&mut store, with_faults, last) => {}
                // Without power, a store may wait for its disk forever.
                () = off(&power) => {}
            }
        });
        self.power.off();
        drop(store);
        drop(runtime);
        self.log.crash(&mut self.rng);
        self.state.crash(&mut self.rng);
        self.power.on();
    }

    /// Opens the store and serves.
    async fn open_and_serve(&mut self, opened: &mut Option<Arc<Embedded>>, with_faults: bool, last: bool) {
        let Some(store) = self.open().await else { return };
        *opened = Some(store.clone());
        let served = async {
            self.read_back(&*store).await?;
            self.run_workload(&*store, with_faults).await?;
            if last { self.settle(&*store).await } else { Ok(()) }
        };
        if served.await.is_err() {
            assert!(self.power.is_off(), "the store stopped serving without a power loss");
        } else if self.rng.random_bool(0.2) {
            store.shutdown().await;
        }
    }

    /// Opens the store. Only a power loss may make this fail.
    async fn open(&mut self) -> Option<Arc<Embedded>> {
        let config = EmbeddedConfig {
            clock: Arc::new(self.clock.clone()),
            inline: true,
            seed: Some(self.rng.random()),
            ..EmbeddedConfig::new(Storage::Backends {
                log: Box::new(self.log.open()),
                state: Box::new(self.state.open()),
            })
        };
        match Embedded::open(config).await {
            Ok(store) => Some(store),
            Err(e) => {
                assert!(self.power.is_off(), "failed to open the store at start {}: {e}", self.site.start);
                None
            }
        }
    }

    /// Performs an operation and records it in the history.
    async fn call(&self, kv: &dyn Kv, act: ClientOp) -> CallOutcome {
        let call = self.history.lock().unwrap().begin(self.site, act.clone(), vec![self.clock_ms]);
        let outcome = perform(kv, &act).await;
        self.history.lock().unwrap().end(call, outcome.clone(), vec![self.clock_ms]);
        outcome
    }

    fn everything(revision: i64) -> ClientOp {
        ClientOp::Read { range: KeyRange::prefix(""), revision, serializable: false }
    }

    /// Reads back the store's full history and current state.
    async fn read_back(&mut self, kv: &dyn Kv) -> Result<(), PowerLost> {
        let CallOutcome::Done { revision: newest, .. } = self.call(kv, Self::everything(0)).await else {
            return Err(PowerLost);
        };
        let compacted = kv.status().await.map_err(|_| PowerLost)?.compact_revision;
        self.read_changes(kv, compacted.max(1), newest).await?;
        for _ in 0..3 {
            let at = self.rng.random_range(compacted.max(1)..=newest);
            self.call(kv, Self::everything(at)).await;
        }
        Ok(())
    }

    /// Reads all changes from a revision on, by a watch.
    async fn read_changes(&self, kv: &dyn Kv, from: i64, newest: i64) -> Result<(), PowerLost> {
        let range = KeyRange::prefix("");
        let request = WatchRequest { start_revision: from, ..WatchRequest::new(range.clone()) };
        let mut stream = kv.watch(request).await.map_err(|_| PowerLost)?;
        let watch = self.history.lock().unwrap().watch(self.site, range, from);
        let mut seen = from - 1;
        // Revision 1 has no events.
        while seen.max(1) < newest {
            let message = tokio::time::timeout(RECOVERY_TIMEOUT, stream.recv()).await.ok().flatten();
            let Some(Ok(message)) = message else { return Err(PowerLost) };
            let mut history = self.history.lock().unwrap();
            match message {
                WatchMessage::Events { revision, events } => {
                    history.item(watch, Item::Events { revision, events: events.clone() });
                    history.observe(revision, events, vec![self.clock_ms]);
                    seen = revision;
                }
                WatchMessage::Progress { revision } => history.item(watch, Item::Progress { revision }),
            }
        }
        self.history.lock().unwrap().watches[watch].ending = WatchEnd::Gone;
        Ok(())
    }

    /// Runs the workload until it is done or the power is lost.
    async fn run_workload(&mut self, kv: &dyn Kv, with_faults: bool) -> Result<(), PowerLost> {
        for _ in 0..self.rng.random_range(1..25) {
            let fault = with_faults && self.rng.random_bool(0.15);
            if fault {
                self.inject_fault();
            }
            self.batch(kv).await;
            if fault {
                self.recover(kv).await?;
            }
            self.pass_time().await;
            if self.power.is_off() {
                return Err(PowerLost);
            }
            let known = self.history.lock().unwrap().known();
            let CallOutcome::Done { revision: newest, .. } = self.call(kv, Self::everything(0)).await else {
                return Err(PowerLost);
            };
            self.read_changes(kv, known + 1, newest).await?;
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        let fault = *DiskFault::ALL.choose(&mut self.rng).unwrap_or(&DiskFault::Full);
        let (log, state) = [(true, true), (true, false), (false, true)][self.rng.random_range(0..3)];
        if log {
            self.log.set_fault(fault);
        }
        if state {
            self.state.set_fault(fault);
        }
    }

    /// Keeps the fault for a while, then clears it. The store must recover automatically.
    async fn recover(&mut self, kv: &dyn Kv) -> Result<(), PowerLost> {
        for _ in 0..self.rng.random_range(0..3) {
            self.pass_time().await;
            self.batch(kv).await;
        }
        self.log.set_fault(DiskFault::None);
        self.state.set_fault(DiskFault::None);
        let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let put = ClientOp::Put { key: self.key(), value: self.value(), lease: 0 };
            if let CallOutcome::Done { .. } = self.call(kv, put).await {
                return Ok(());
            }
            if self.power.is_off() {
                return Err(PowerLost);
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "writes did not resume after the fault was cleared"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Runs several operations concurrently.
    async fn batch(&mut self, kv: &dyn Kv) {
        let acts: Vec<ClientOp> = (0..self.rng.random_range(1..8)).map(|_| self.act()).collect();
        for act in &acts {
            if let ClientOp::Grant { id, .. } = act {
                self.leases.push(*id);
            }
        }
        join_all(acts.into_iter().map(|act| self.call(kv, act))).await;
    }

    async fn pass_time(&mut self) {
        let ms = *[0, 10, 700, 6_000].choose(&mut self.rng).unwrap_or(&0);
        self.clock_ms += ms;
        self.clock.advance(Duration::from_millis(ms));
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn key(&mut self) -> String {
        format!("r/{}", self.rng.random_range(0..KEYS))
    }

    /// A unique value, occasionally several pages long.
    fn value(&mut self) -> String {
        self.values += 1;
        let padding = if self.rng.random_bool(0.1) { self.rng.random_range(0..60_000) } else { 0 };
        format!("{}{}", self.values, "x".repeat(padding))
    }

    fn act(&mut self) -> ClientOp {
        let known = self.history.lock().unwrap().known();
        match self.rng.random_range(0..20) {
            0..8 => ClientOp::Put { key: self.key(), value: self.value(), lease: 0 },
            8..10 => {
                let first = self.rng.random_range(0..KEYS);
                let second = (first + self.rng.random_range(1..KEYS)) % KEYS;
                ClientOp::PutBoth { keys: [first, second].map(|key| format!("r/{key}")), value: self.value() }
            }
            10..12 => ClientOp::Delete { key: self.key() },
            12 => ClientOp::Swap { key: self.key(), expect: None, value: self.value() },
            13 => ClientOp::Read { range: KeyRange::prefix("r/"), revision: 0, serializable: true },
            14 => ClientOp::Compact { revision: self.rng.random_range(1..=known) },
            15 => {
                self.values += 1;
                ClientOp::Grant { id: self.values as i64, ttl_s: self.rng.random_range(1..=TTL_S_MAX) }
            }
            lease_act => {
                let Some(id) = self.leases.choose(&mut self.rng).copied() else {
                    return ClientOp::Put { key: self.key(), value: self.value(), lease: 0 };
                };
                match lease_act {
                    16 => ClientOp::Revoke { id },
                    17 => ClientOp::KeepAlive { id },
                    _ => {
                        let key = format!("l/{id}/{}", self.rng.random_range(0..3));
                        ClientOp::Put { key, value: self.value(), lease: id }
                    }
                }
            }
        }
    }

    /// Expires all leases and records the final state.
    async fn settle(&mut self, kv: &dyn Kv) -> Result<(), PowerLost> {
        let everything = TTL_S_MAX as u64 * 1_000 + 1_000;
        self.clock_ms += everything;
        self.clock.advance(Duration::from_millis(everything));
        // Virtual time advances only once the pending revocations are done.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let known = self.history.lock().unwrap().known();
        let response = self.call(kv, Self::everything(0)).await;
        let CallOutcome::Done { revision, seen, .. } = response else { return Err(PowerLost) };
        self.read_changes(kv, known + 1, revision).await?;
        let final_state = FinalState { member: 1, revision, kvs: seen, hash: 0 };
        self.history.lock().unwrap().final_states.push(final_state);
        Ok(())
    }
}

/// The power was lost.
struct PowerLost;

/// Waits until the power has been off for a while.
async fn off(power: &Power) {
    while !power.is_off() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    tokio::time::sleep(RECOVERY_TIMEOUT).await;
}

#[test]
fn keys_are_checked_as_registers() {
    // The linearizability checker only covers keys under its prefix.
    assert!(Bytes::from(Scenario::new(0).key()).starts_with(b"r/"));
}
