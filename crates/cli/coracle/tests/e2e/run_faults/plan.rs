//! Derives the requests and the faults from the seed. This module does no I/O.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::harness::SERVERS;

pub(super) const FAULTS: [Fault; 3] = [Fault::Partition, Fault::Kill, Fault::PowerCut];
const TARGETS: [Target; 5] =
    [Target::RaftLeader, Target::Controller, Target::Agent, Target::ServerAndAgents, Target::Everything];

/// The first rounds, each with its delay in milliseconds. The sample has only the first three.
///
/// A simulated disk is slow, so a server gets one only when it restarts. These kills prepare the power cuts after them.
const OPENING: [(Fault, Target, u64); 4] = [
    (Fault::Partition, Target::Controller, 0),
    (Fault::Kill, Target::RaftLeader, 40),
    (Fault::PowerCut, Target::ServerAndAgents, 0),
    (Fault::Kill, Target::Everything, 0),
];
const ROUNDS_MIN: usize = 3;
const OPENING_DURATION: Duration = Duration::from_secs(2);
/// The longest fault of a later round, which outlasts the pings between servers and nodes.
const DURATION_MS_MAX: u64 = 15_000;
/// The longest delay in each direction. Servers support a round trip of 200 ms.
const DELAY_MS_MAX: u64 = 90;
const LEAD_MS_MAX: u64 = 1000;

/// Requests are drawn in batches, so that even a small sample has each kind.
const BATCH: usize = 10;
const STYLES: [Style; BATCH] = [
    Style::DIRECT,
    Style::DIRECT,
    Style::DIRECT,
    Style::stored(Response::Wait, false, 0),
    Style::stored(Response::Wait, false, 2),
    Style::stored(Response::Wait, true, 0),
    Style::stored(Response::Detach, false, 0),
    Style::stored(Response::Detach, true, 0),
    Style::stored(Response::Detach, true, 1),
    Style::stored(Response::Stream, false, 0),
];
/// A run of over a second is stored before it ends. The first of a batch is still executing when its fault strikes.
const SLEEPS_MS: [u64; BATCH] = [1500, 0, 300, 0, 0, 0, 100, 1500, 0, 0];

/// A fault under load.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) fault: Fault,
    pub(super) target: Target,
    /// Selects among the machines that fit the target.
    pub(super) choice: usize,
    /// Added to each packet between two machines, before and during the fault.
    pub(super) delay: Duration,
    /// The time from the round's first execution to the fault.
    pub(super) lead: Duration,
    pub(super) duration: Duration,
    /// Whether the successor of a struck controller has to wait for the Lease to expire, which takes 15 seconds.
    pub(super) awaits_expiry: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The machine reaches no other one, but clients still reach it.
    Partition,
    /// SIGKILL, which resets its connections.
    Kill,
    /// The machine goes silent, and loses what it has not synced.
    PowerCut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    RaftLeader,
    /// The server that holds the Run controller's Lease.
    Controller,
    Agent,
    /// A server that has a simulated disk, and both agents.
    ServerAndAgents,
    Everything,
}

/// What a client requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    /// Unique. It names the file that counts the executions, and is part of the input and the output.
    pub(super) token: usize,
    /// The server that the client tries first.
    pub(super) server: usize,
    pub(super) style: Style,
    pub(super) sleep_ms: u64,
    pub(super) exit_code: i32,
    /// Whether it uploads the module instead of running the job.
    pub(super) is_module: bool,
    /// Whether it has an input file and an output file.
    pub(super) has_files: bool,
    /// Whether its output is too long for the Run itself.
    pub(super) has_long_output: bool,
}

/// How a client uses the API.
#[derive(Debug, Clone, Copy)]
pub(super) struct Style {
    pub(super) response: Response,
    /// Whether the request has an idempotency key. Only then does the client repeat it.
    pub(super) has_key: bool,
    pub(super) retries: u32,
    pub(super) has_retention: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    Wait,
    Detach,
    Stream,
}

impl Style {
    /// Such a run starts before it is stored.
    const DIRECT: Self = Self { response: Response::Wait, has_key: false, retries: 0, has_retention: false };

    const fn stored(response: Response, has_key: bool, retries: u32) -> Self {
        Self { response, has_key, retries, has_retention: true }
    }
}

/// After the opening, each fault strikes each target once before any pair repeats.
pub(super) fn rounds(count: usize, rng: &mut StdRng) -> Vec<Round> {
    let mut rounds = Vec::new();
    for (fault, target, delay_ms) in OPENING {
        let delay = Duration::from_millis(delay_ms);
        let random = random_round(fault, target, rng);
        rounds.push(Round { delay, duration: OPENING_DURATION, awaits_expiry: false, ..random });
    }

    while rounds.len() < count {
        let mut pairs = FAULTS.map(|fault| TARGETS.map(|target| (fault, target))).concat();
        pairs.shuffle(rng);
        for (fault, target) in pairs {
            rounds.push(random_round(fault, target, rng));
        }
    }
    rounds.truncate(count.max(ROUNDS_MIN));
    rounds
}

/// Returns `count` requests, with consecutive tokens.
pub(super) fn requests(first_token: usize, count: usize, rng: &mut StdRng) -> Vec<Request> {
    let mut requests = Vec::new();
    while requests.len() < count {
        let mut styles = STYLES;
        styles.shuffle(rng);
        let [failing, module, with_files, with_long_output] = [(); 4].map(|()| rng.random_range(0..BATCH));

        for (position, style) in styles.into_iter().enumerate() {
            let token = first_token + requests.len();
            requests.push(Request {
                token,
                server: rng.random_range(0..SERVERS.len()),
                style,
                sleep_ms: SLEEPS_MS[position],
                exit_code: if position == failing { 3 } else { 0 },
                is_module: position == module,
                has_files: position == with_files,
                has_long_output: position == with_long_output,
            });
        }
    }
    requests.truncate(count);
    requests
}

fn random_round(fault: Fault, target: Target, rng: &mut StdRng) -> Round {
    let delay_ms = if rng.random_bool(0.5) { rng.random_range(1..=DELAY_MS_MAX) } else { 0 };
    Round {
        fault,
        target,
        choice: usize::from(rng.random::<u8>()),
        delay: Duration::from_millis(delay_ms),
        lead: Duration::from_millis(rng.random_range(0..=LEAD_MS_MAX)),
        duration: Duration::from_millis(rng.random_range(0..=DURATION_MS_MAX)),
        awaits_expiry: rng.random_bool(0.5),
    }
}
