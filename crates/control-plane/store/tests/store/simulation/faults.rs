//! Seeded fault injection: each run picks a few kinds of faults, which start and end repeatedly.

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use turmoil::Sim;

use super::{
    node::{Node, State},
    world::{HostCommand, World},
};
use crate::support::{disk::DiskFault, entropy::mix};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// Some members cannot reach some others, in one direction or both.
    Partition,
    /// Messages get lost, which breaks connections silently.
    Loss,
    /// Messages are delayed.
    Delay,
    /// Messages are held back, then delivered together.
    Hold,
    /// A machine loses its power.
    Crash,
    /// A machine loses its power in the middle of writing.
    CrashInWrite,
    /// A member is shut down gracefully.
    Stop,
    /// A clock jumps forward.
    Jump,
    /// A disk is full or broken for a while.
    Disk,
}

pub(crate) const KINDS: [FaultKind; 9] = [
    FaultKind::Partition,
    FaultKind::Loss,
    FaultKind::Delay,
    FaultKind::Hold,
    FaultKind::Crash,
    FaultKind::CrashInWrite,
    FaultKind::Stop,
    FaultKind::Jump,
    FaultKind::Disk,
];

/// Normal message latency.
pub(crate) const LATENCY_MS: (u64, u64) = (1, 15);
/// Maximum latency during a `Delay` fault.
const DELAY_MS: u64 = 300;
/// How long a fault lasts.
const DURATION_MS: (u64, u64) = (100, 2_500);
/// Time between two faults.
const PAUSE_MS: (u64, u64) = (50, 900);

/// Faults that expire automatically.
enum Active {
    Links(Vec<(String, String)>),
    Delay,
    Loss,
    Down(usize),
    Disk(usize),
}

/// The faults of a run.
pub(crate) struct Faults {
    rng: SmallRng,
    kinds: Vec<FaultKind>,
    next_ms: u64,
    active: Vec<(u64, Active)>,
}

impl Faults {
    /// Picks a random subset of `kinds`, so that runs differ in more than order.
    pub(crate) fn new(seed: u64, kinds: &[FaultKind]) -> Self {
        let mut rng = SmallRng::seed_from_u64(mix(seed ^ 0xfa17));
        let count = rng.random_range(1..=kinds.len().min(4));
        let kinds = kinds.sample(&mut rng, count).copied().collect();
        Self { rng, kinds, next_ms: 0, active: Vec::new() }
    }

    /// Ends expired faults and starts those that are due.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>, world: &World) {
        let now = world.time.ms();
        self.host_commands(sim, world);
        self.notice_crashes(sim, world, now);
        self.end(sim, world, |until| until <= now);
        if now >= self.next_ms {
            self.next_ms = now + self.rng.random_range(PAUSE_MS.0..=PAUSE_MS.1);
            if let Some(kind) = self.kinds.choose(&mut self.rng).copied() {
                let until = now + self.rng.random_range(DURATION_MS.0..=DURATION_MS.1);
                self.begin(sim, world, kind, until);
            }
        }
    }

    /// Handles host commands and crashes, and clears all faults without starting new ones.
    pub(crate) fn heal(&mut self, sim: &mut Sim<'_>, world: &World) {
        self.host_commands(sim, world);
        self.notice_crashes(sim, world, world.time.ms());
        self.end(sim, world, |_| true);
    }

    fn host_commands(&mut self, sim: &mut Sim<'_>, world: &World) {
        while let Some(HostCommand::Replace { node, member }) = world.host_commands.borrow_mut().pop_front() {
            let node = &world.nodes[node];
            self.crash(sim, world, node);
            node.wipe(member);
            self.active.retain(|(_, active)| !matches!(active, Active::Down(index) if *index == node.index));
            self.start(sim, world, node);
        }
    }

    /// Delays the restart of machines that lost power during a write.
    fn notice_crashes(&mut self, sim: &mut Sim<'_>, world: &World, now: u64) {
        for node in &world.nodes {
            if node.power.is_off() && node.state.get() != State::Down {
                self.crash(sim, world, node);
                let until = now + self.rng.random_range(DURATION_MS.0..=DURATION_MS.1);
                self.active.push((until, Active::Down(node.index)));
            }
        }
    }

    fn begin(&mut self, sim: &mut Sim<'_>, world: &World, kind: FaultKind, until: u64) {
        world.note(format_args!("fault {kind:?} until {until}"));
        let node = world.nodes[self.rng.random_range(0..world.nodes.len())].clone();
        match kind {
            FaultKind::Partition | FaultKind::Hold => self.cut(sim, world, kind, until),
            FaultKind::Loss => {
                sim.set_fail_rate(*[0.002, 0.01, 0.05].choose(&mut self.rng).unwrap_or(&0.01));
                self.active.push((until, Active::Loss));
            }
            FaultKind::Delay => {
                sim.set_max_message_latency(std::time::Duration::from_millis(DELAY_MS));
                self.active.push((until, Active::Delay));
            }
            FaultKind::Crash if self.may_stop(world) && node.is_up() => {
                self.crash(sim, world, &node);
                self.active.push((until, Active::Down(node.index)));
            }
            FaultKind::CrashInWrite if self.may_stop(world) && node.is_up() => {
                node.power.off_after(self.rng.random_range(0..40));
            }
            FaultKind::Stop if self.may_stop(world) && node.is_up() => {
                self.stop(world, &node);
                self.active.push((until, Active::Down(node.index)));
            }
            FaultKind::Crash | FaultKind::CrashInWrite | FaultKind::Stop => {}
            FaultKind::Jump => node.clock.jump(self.rng.random_range(100..6_000)),
            FaultKind::Disk => {
                let trouble = *DiskFault::ALL.choose(&mut self.rng).unwrap_or(&DiskFault::Full);
                let disks = node.disks.borrow();
                let (log, state) = [(true, true), (true, false), (false, true)][self.rng.random_range(0..3)];
                if log {
                    disks.0.set_fault(trouble);
                }
                if state {
                    disks.1.set_fault(trouble);
                }
                self.active.push((until, Active::Disk(node.index)));
            }
        }
    }

    /// Usually preserves a quorum, but occasionally lets any member stop.
    fn may_stop(&mut self, world: &World) -> bool {
        let down = world.nodes.iter().filter(|node| !node.is_up()).count();
        down < (world.nodes.len() - 1) / 2 || self.rng.random_bool(0.15)
    }

    /// Partitions links, or holds back their messages.
    fn cut(&mut self, sim: &Sim<'_>, world: &World, kind: FaultKind, until: u64) {
        let hosts: Vec<&str> = world.nodes.iter().map(|node| node.host.as_str()).collect();
        let size = self.rng.random_range(1..hosts.len());
        let group: Vec<&str> = hosts.sample(&mut self.rng, size).copied().collect();
        let one_way = self.rng.random_bool(0.3);
        let to_group = self.rng.random_bool(0.5);
        let mut links = Vec::new();
        for inside in &group {
            for outside in hosts.iter().filter(|host| !group.contains(host)) {
                let (from, to) = if to_group { (*outside, *inside) } else { (*inside, *outside) };
                match kind {
                    FaultKind::Hold => sim.hold(from, to),
                    _ if one_way => sim.partition_oneway(from, to),
                    _ => sim.partition(from, to),
                }
                links.push((from.to_owned(), to.to_owned()));
            }
        }
        world.note(format_args!("{kind:?} one way: {one_way}: {links:?}"));
        self.active.push((until, Active::Links(links)));
    }

    fn crash(&mut self, sim: &mut Sim<'_>, world: &World, node: &Node) {
        world.note(format_args!("{} crashes", node.host));
        // Cut the power first, so that writes from destructors do not reach the disks.
        node.power.off();
        sim.crash(node.host.as_str());
        let disks = node.disks.borrow();
        disks.0.crash(&mut self.rng);
        disks.1.crash(&mut self.rng);
        node.state.set(State::Down);
    }

    fn start(&mut self, sim: &mut Sim<'_>, world: &World, node: &Node) {
        if node.state.get() != State::Down {
            self.crash(sim, world, node);
        }
        node.power.on();
        sim.bounce(node.host.as_str());
    }

    /// Shuts a member down gracefully until its machine is restarted.
    fn stop(&self, world: &World, node: &Node) {
        world.note(format_args!("{} is stopped", node.host));
        node.state.set(State::Closed);
        node.send(move |store| {
            Box::pin(async move {
                store.shutdown().await;
            })
        });
    }

    fn end(&mut self, sim: &mut Sim<'_>, world: &World, is_over: impl Fn(u64) -> bool) {
        let (over, active) =
            std::mem::take(&mut self.active).into_iter().partition(|(until, _)| is_over(*until));
        self.active = active;
        let over: Vec<(u64, Active)> = over;
        for (_, fault) in over {
            match fault {
                Active::Links(links) => {
                    for (from, to) in links {
                        sim.release(from.as_str(), to.as_str());
                        sim.repair(from, to);
                    }
                }
                Active::Delay => sim.set_max_message_latency(std::time::Duration::from_millis(LATENCY_MS.1)),
                Active::Loss => sim.set_fail_rate(0.0),
                Active::Down(index) => self.start(sim, world, &world.nodes[index]),
                Active::Disk(index) => {
                    let disks = world.nodes[index].disks.borrow();
                    disks.0.set_fault(DiskFault::None);
                    disks.1.set_fault(DiskFault::None);
                }
            }
        }
    }
}
