//! A simulation run: bootstraps a cluster, runs clients under faults, recovers, and checks the history.

use std::{
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    clients::Client,
    clock::TrueTime,
    cluster,
    faults::{FaultKind, Faults, LATENCY_MS},
    node::{self, Node},
    world::{Phase, World},
};
use crate::support::{check, entropy::mix};

/// Steps of simulated time.
const TICK: Duration = Duration::from_millis(1);
/// The limit on simulated time. A healthy run needs about a tenth of it.
const DURATION_MAX: Duration = Duration::from_secs(300);
/// Bounds on the duration of the fault phase.
const FAULTS_MS: (u64, u64) = (3_000, 8_000);

const WRITERS: u64 = 4;
const LEASE_HOLDERS: u64 = 2;
const WATCHERS: u64 = 3;

/// The result of a run.
pub(crate) struct Report {
    /// Equal for two runs of a seed.
    pub(crate) trace: String,
    /// A human-readable summary.
    pub(crate) summary: String,
    /// All failures; empty if the run passed.
    pub(crate) failures: Vec<String>,
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) servers: usize,
    pub(crate) kinds: Vec<FaultKind>,
    /// Whether members are replaced during faults.
    pub(crate) membership: bool,
}

impl Scenario {
    /// Drawn from the seed.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(mix(seed ^ 0x5ce0));
        let servers = if rng.random_bool(0.3) { 5 } else { 3 };
        Self { servers, kinds: super::faults::KINDS.to_vec(), membership: rng.random_bool(0.3) }
    }
}

/// Runs a seed.
pub(crate) fn run(seed: u64, scenario: &Scenario) -> Report {
    let panics = record_panics();
    let mut rng = SmallRng::seed_from_u64(mix(seed));
    let time = TrueTime::default();
    let nodes =
        (0..scenario.servers).map(|index| Rc::new(Node::new(index, &time, rng.random_range(950..=1_050))));
    let world = Rc::new(World::new(seed, time.clone(), nodes.collect()));
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(mix(seed ^ 0x7e7))
        .epoch(std::time::UNIX_EPOCH + Duration::from_secs(1_700_000_000))
        .tick_duration(TICK)
        .simulation_duration(DURATION_MAX)
        .min_message_latency(Duration::from_millis(LATENCY_MS.0))
        .max_message_latency(Duration::from_millis(LATENCY_MS.1))
        .tcp_capacity(4_096)
        .enable_random_order();
    let mut sim = builder.build();
    for index in 0..scenario.servers {
        let world = world.clone();
        sim.host(world.nodes[index].host.clone(), move || node::run(world.clone(), index));
    }
    sim.client("clients", clients(world.clone(), scenario.clone()));

    let mut faults = Faults::new(seed, &scenario.kinds);
    let mut faults_end = None;
    let outcome = loop {
        time.set(sim.elapsed());
        match world.phase.get() {
            Phase::Assembly => {}
            Phase::Faults => {
                let end = *faults_end
                    .get_or_insert_with(|| time.ms() + rng.random_range(FAULTS_MS.0..=FAULTS_MS.1));
                if time.ms() < end {
                    faults.step(&mut sim, &world);
                } else {
                    faults.heal(&mut sim, &world);
                    world.enter(Phase::Healing);
                }
            }
            Phase::Healing | Phase::Done => faults.heal(&mut sim, &world),
        }
        match sim.step() {
            Ok(true) => break Ok(()),
            Ok(false) => {}
            Err(e) => break Err(e.to_string()),
        }
    };
    if let Err(why) = outcome {
        world.fail(why);
    }
    let elapsed = sim.elapsed();
    // Keep the destructors' writes out of the run.
    world.nodes.iter().for_each(|node| node.power.off());
    let trace = world.trace.summary();
    drop(sim);
    report(&world, trace, elapsed, &panics.lock().unwrap_or_else(PoisonError::into_inner))
}

fn report(world: &World, trace: String, elapsed: Duration, panics: &[String]) -> Report {
    let mut failures: Vec<String> = panics.iter().map(|panic| format!("panic: {panic}")).collect();
    failures.extend(world.failures.borrow().iter().cloned());
    let summary = world.with_history(|history| {
        failures.extend(check::check(history).iter().map(ToString::to_string));
        let done = history.calls.iter().filter(|call| call.revision().is_some()).count();
        format!(
            "{} calls, {done} completed, {} revisions, {} watches, {} s",
            history.calls.len(),
            history.revisions.len(),
            history.watches.len(),
            elapsed.as_secs(),
        )
    });
    Report { trace, summary, failures }
}

/// Records this thread's panics, which would otherwise be swallowed with their tasks. Other threads belong to other
/// tests.
fn record_panics() -> Arc<Mutex<Vec<String>>> {
    let panics: Arc<Mutex<Vec<String>>> = Arc::default();
    let recorded = panics.clone();
    let thread = std::thread::current().id();
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if std::thread::current().id() == thread {
            recorded.lock().unwrap_or_else(PoisonError::into_inner).push(panic.to_string());
        }
        previous_hook(panic);
    }));
    panics
}

/// Drives all clients, from bootstrap to recovery.
async fn clients(world: Rc<World>, scenario: Scenario) -> turmoil::Result {
    cluster::assemble(&world, scenario.servers).await;
    if !world.failures.borrow().is_empty() {
        return Ok(());
    }
    world.enter(Phase::Faults);
    let mut working = tokio::task::JoinSet::new();
    for number in 1..=WRITERS {
        working.spawn_local(Client::new(&world, number).write());
    }
    for number in 11..11 + LEASE_HOLDERS {
        working.spawn_local(Client::new(&world, number).lease());
    }
    if scenario.membership {
        working.spawn_local(cluster::replace_members(world.clone()));
    }
    let mut watching = tokio::task::JoinSet::new();
    for number in 21..21 + WATCHERS {
        watching.spawn_local(Client::new(&world, number).watch());
    }
    while working.join_next().await.is_some() {}
    cluster::recover(&world).await;
    world.enter(Phase::Done);
    while watching.join_next().await.is_some() {}
    Ok(())
}
