//! Simulated clients, which send all kinds of requests to random members and record every response. Each has
//! its own seed.

use std::{rc::Rc, time::Duration};

use coracle_store::{Error, KeyRange, WatchMessage, WatchStream};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::time::{sleep, timeout};

use super::{
    node::Node,
    world::{Phase, World},
};
use crate::support::{
    entropy::mix,
    history::{CallOutcome, ClientOp, Item, WatchEnd},
    perform::perform,
};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The number of key slots that writers contend for.
const KEY_SLOTS: usize = 5;
/// The number of calls after which a slot gets a new key, to keep checking cheap.
const CALLS_PER_KEY: usize = 40;
/// Maximum lease TTL, in seconds.
pub(crate) const TTL_S_MAX: i64 = 3;

/// A client process.
pub(crate) struct Client {
    world: Rc<World>,
    rng: SmallRng,
    /// Makes this client's values and lease ids unique.
    number: u64,
    made: u64,
}

impl Client {
    pub(crate) fn new(world: &Rc<World>, number: u64) -> Self {
        let rng = SmallRng::seed_from_u64(mix(world.seed ^ mix(number)));
        Self { world: world.clone(), rng, number, made: 0 }
    }

    fn unique(&mut self) -> u64 {
        self.made += 1;
        self.number * 1_000_000 + self.made
    }

    fn value(&mut self) -> String {
        self.unique().to_string()
    }

    /// Picks a contended key.
    fn key(&mut self) -> String {
        let slot = self.rng.random_range(0..KEY_SLOTS);
        let epoch = self.world.with_history(|history| history.calls.len()) / (KEY_SLOTS * CALLS_PER_KEY);
        format!("r/{slot}.{epoch}")
    }

    /// Picks a running member.
    fn pick(&mut self) -> Option<Rc<Node>> {
        let up: Vec<Rc<Node>> = self.world.nodes.iter().filter(|node| node.is_up()).cloned().collect();
        up.choose(&mut self.rng).cloned()
    }

    async fn pause(&mut self, longest_ms: u64) {
        sleep(Duration::from_millis(self.rng.random_range(1..=longest_ms))).await;
    }

    fn is_on(&self) -> bool {
        self.world.phase.get() <= Phase::Faults
    }

    /// Writes and reads until the faults are over.
    pub(crate) async fn write(mut self) {
        while self.is_on() {
            if let Some(node) = self.pick() {
                let act = self.act();
                invoke(&self.world, &node, act).await;
            }
            self.pause(60).await;
        }
    }

    fn act(&mut self) -> ClientOp {
        let known = self.world.known();
        match self.rng.random_range(0..100) {
            0..30 => ClientOp::Put { key: self.key(), value: self.value(), lease: 0 },
            30..40 => {
                let keys = [self.key(), self.key()];
                if keys[0] == keys[1] {
                    let [key, _] = keys;
                    return ClientOp::Put { key, value: self.value(), lease: 0 };
                }
                ClientOp::PutBoth { keys, value: self.value() }
            }
            40..52 => self.swap(),
            52..60 => ClientOp::Delete { key: self.key() },
            60..80 => read(KeyRange::Key(self.key().into()), 0, false),
            80..86 => read(KeyRange::prefix("r/"), 0, false),
            86..92 => {
                let revision = self.rng.random_range(0..=known + 1);
                read(KeyRange::prefix("r/"), revision, false)
            }
            92..98 => read(KeyRange::prefix(""), 0, true),
            _ => ClientOp::Compact { revision: self.rng.random_range(1..=known) },
        }
    }

    /// A compare-and-swap against the key's last observed value, which is often still current.
    fn swap(&mut self) -> ClientOp {
        let key = self.key();
        let expect = self.world.with_history(|history| {
            let mut reported = history.revisions.values().rev().flat_map(|reported| &reported.events);
            let last = reported.find(|event| event.kv.key == key.as_bytes());
            last.filter(|event| !event.kv.value.is_empty())
                .map(|event| String::from_utf8_lossy(&event.kv.value).into_owned())
        });
        ClientOp::Swap { key, expect, value: self.value() }
    }

    /// Grants leases, renews them for a while, then revokes them or lets them expire.
    pub(crate) async fn lease(mut self) {
        while self.is_on() {
            let id = self.unique() as i64;
            let ttl_s = self.rng.random_range(1..=TTL_S_MAX);
            let Some(node) = self.pick() else {
                self.pause(100).await;
                continue;
            };
            let granted = invoke(&self.world, &node, ClientOp::Grant { id, ttl_s }).await;
            if !matches!(granted, CallOutcome::Done { .. }) {
                continue;
            }
            for _ in 0..self.rng.random_range(0..8) {
                if !self.is_on() {
                    break;
                }
                let Some(node) = self.pick() else { break };
                let act = if self.rng.random_bool(0.5) {
                    ClientOp::KeepAlive { id }
                } else {
                    let key = format!("l/{id}/{}", self.rng.random_range(0..3));
                    ClientOp::Put { key, value: self.value(), lease: id }
                };
                invoke(&self.world, &node, act).await;
                self.pause(500).await;
            }
            if self.rng.random_bool(0.3)
                && let Some(node) = self.pick()
            {
                invoke(&self.world, &node, ClientOp::Revoke { id }).await;
            }
            self.pause(200).await;
        }
    }

    /// Watches random ranges, from the current and from past revisions.
    pub(crate) async fn watch(mut self) {
        while self.world.phase.get() < Phase::Done {
            if let Some(node) = self.pick() {
                let range = match self.rng.random_range(0..3) {
                    0 => KeyRange::prefix(""),
                    1 => KeyRange::prefix("r/"),
                    _ => KeyRange::Key(self.key().into()),
                };
                let start = if self.rng.random_bool(0.5) {
                    0
                } else {
                    let known = self.world.known();
                    self.rng.random_range((known - 60).max(1)..=known + 3)
                };
                let messages =
                    if self.rng.random_bool(0.3) { u32::MAX } else { self.rng.random_range(1..100) };
                self.follow(&node, range, start, messages).await;
            }
            self.pause(300).await;
        }
    }

    /// Reads a watch until it ends, has delivered `messages`, or the run is over.
    async fn follow(&mut self, node: &Rc<Node>, range: KeyRange, start: i64, messages: u32) {
        let site = node.site();
        let opened = timeout(REQUEST_TIMEOUT, node.watch(range.clone(), start)).await;
        let Ok(Some(Ok(mut stream))) = opened else { return };
        let watch = self.world.watch(site, range, start);
        for _ in 0..messages {
            let Some(message) = next(&self.world, &mut stream).await else {
                let is_open = self.world.phase.get() == Phase::Done && node.is_up() && site == node.site();
                return self.world.watch_ended(watch, if is_open { WatchEnd::Open } else { WatchEnd::Gone });
            };
            match message {
                Ok(WatchMessage::Events { revision, events }) => {
                    self.world.item(watch, Item::Events { revision, events });
                }
                Ok(WatchMessage::Progress { revision }) => {
                    self.world.item(watch, Item::Progress { revision })
                }
                Err(e) => return self.world.watch_ended(watch, WatchEnd::Error(e)),
            }
        }
    }
}

fn read(range: KeyRange, revision: i64, serializable: bool) -> ClientOp {
    ClientOp::Read { range, revision, serializable }
}

/// The next message; `None` if the stream has ended, or is drained after the run is over.
async fn next(world: &World, stream: &mut WatchStream) -> Option<Result<WatchMessage, Error>> {
    loop {
        match timeout(Duration::from_millis(100), stream.recv()).await {
            Ok(message) => return message,
            Err(_) if world.phase.get() == Phase::Done => return None,
            Err(_) => {}
        }
    }
}

/// Performs an operation on a member and records it in the history.
pub(crate) async fn invoke(world: &World, node: &Node, act: ClientOp) -> CallOutcome {
    let call = world.begin(node.site(), act.clone());
    let is_read = matches!(act, ClientOp::Read { .. });
    let request = node.with_store(move |store| Box::pin(async move { perform(&*store, &act).await }));
    let outcome = match timeout(REQUEST_TIMEOUT, request).await {
        Ok(Some(outcome)) => outcome,
        _ if is_read => CallOutcome::Refused(Error::Timeout),
        _ => CallOutcome::Unknown,
    };
    world.end(call, outcome.clone());
    outcome
}
