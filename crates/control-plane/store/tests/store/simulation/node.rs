//! A machine of the simulation: disks, a clock, and the member that runs on it.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use coracle_store::{
    Embedded, EmbeddedConfig, Error, KeyRange, Kv, PeerConfig, Storage, WatchMessage, WatchRequest,
    WatchStream,
};
use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::{
    clock::{SimClock, TrueTime},
    net::{PORT, SimNet},
    world::World,
};
use crate::support::{
    disk::{Disk, Power},
    entropy::mix,
    history::{Incarnation, Item, WatchEnd},
};

/// A small page cache, so that reads reach the disk.
const CACHE_BYTES: usize = 256 * 1024;
/// Shorter Raft timing than in production, so that a run sees more elections.
const HEARTBEAT: Duration = Duration::from_millis(50);
const ELECTION_TIMEOUT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(400));
/// Delay before the full-keyspace watch is reopened.
const REWATCH_DELAY: Duration = Duration::from_millis(20);

/// A closure to run with the store on its machine.
type Job = Box<dyn FnOnce(Arc<Embedded>) -> LocalBoxFuture<'static, ()>>;

/// A machine's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Powered off.
    Down,
    /// Opening its store.
    Starting,
    /// Serving requests.
    Up,
    /// Its store was closed.
    Closed,
}

/// A simulated machine.
pub(crate) struct Node {
    pub(crate) index: usize,
    pub(crate) host: String,
    pub(crate) power: Power,
    pub(crate) disks: RefCell<(Disk, Disk)>,
    pub(crate) clock: SimClock,
    pub(crate) member: Cell<u64>,
    pub(crate) join: Cell<bool>,
    pub(crate) state: Cell<State>,
    start: Cell<u64>,
    /// The latest revision that this node's full-keyspace watch has seen.
    seen: Cell<i64>,
    mailbox: RefCell<Option<mpsc::UnboundedSender<Job>>>,
}

impl Node {
    pub(crate) fn new(index: usize, time: &TrueTime, permille: u64) -> Self {
        let power = Power::default();
        Self {
            index,
            host: format!("m{}", index + 1),
            disks: RefCell::new((Disk::new(&power), Disk::new(&power))),
            power,
            clock: SimClock::new(time, permille),
            member: Cell::new(index as u64 + 1),
            join: Cell::new(index > 0),
            state: Cell::new(State::Starting),
            start: Cell::new(0),
            seen: Cell::new(1),
            mailbox: RefCell::default(),
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{PORT}", self.host)
    }

    pub(crate) fn site(&self) -> Incarnation {
        Incarnation { member: self.member.get(), start: self.start.get() }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.state.get() == State::Up
    }

    /// Whether a disk is full or broken at the moment.
    fn has_disk_fault(&self) -> bool {
        let (log, state) = &*self.disks.borrow();
        log.has_fault() || state.has_fault()
    }

    /// Replaces the disks with empty ones, for a new member.
    pub(crate) fn wipe(&self, member: u64) {
        *self.disks.borrow_mut() = (Disk::new(&self.power), Disk::new(&self.power));
        self.member.set(member);
        self.join.set(true);
        self.seen.set(1);
    }

    /// Runs `work` with the store on its machine. Returns `None` if the machine is down or goes down.
    pub(crate) async fn with_store<T: 'static>(
        &self,
        work: impl FnOnce(Arc<Embedded>) -> LocalBoxFuture<'static, T> + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |store| {
            Box::pin(async move {
                // The caller may have timed out.
                let _ = sender.send(work(store).await);
            })
        });
        self.mailbox.borrow().as_ref()?.send(job).ok()?;
        receiver.await.ok()
    }

    /// Runs `work` with the store without waiting for it.
    pub(crate) fn send(&self, work: impl FnOnce(Arc<Embedded>) -> LocalBoxFuture<'static, ()> + 'static) {
        if let Some(mailbox) = &*self.mailbox.borrow() {
            // The machine may be down.
            let _ = mailbox.send(Box::new(work));
        }
    }

    /// The latest revision that the member's full-keyspace watch reported.
    pub(crate) fn observed(&self) -> i64 {
        self.seen.get()
    }

    /// Starts a watch whose stream can be read from any host.
    pub(crate) async fn watch(&self, range: KeyRange, start: i64) -> Option<Result<WatchStream, Error>> {
        self.with_store(move |store| {
            Box::pin(async move {
                let request =
                    WatchRequest { start_revision: start, progress_notify: true, ..WatchRequest::new(range) };
                store.watch(request).await
            })
        })
        .await
    }
}

/// A machine's main task.
pub(crate) async fn run(world: Rc<World>, index: usize) -> turmoil::Result {
    let node = world.nodes[index].clone();
    node.start.set(node.start.get() + 1);
    node.state.set(State::Starting);
    let net = SimNet::listen(&node.host, &world.time, &world.trace).await?;
    world.note(format_args!("{} starts as member {}", node.host, node.member.get()));
    let store = match Embedded::open(config(&world, &node, net)).await {
        Ok(store) => store,
        Err(e) => {
            if node.has_disk_fault() {
                // The fault injector will restart the machine.
                node.power.off();
            } else if !node.power.is_off() {
                world.fail(format!("{} failed to open its store: {e}", node.host));
            }
            return std::future::pending().await;
        }
    };
    let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
    *node.mailbox.borrow_mut() = Some(sender);
    node.state.set(State::Up);
    world.note(format_args!("{} serves", node.host));
    tokio::task::spawn_local(observe(world.clone(), node.clone(), store.clone()));
    while let Some(job) = jobs.recv().await {
        tokio::task::spawn_local(job(store.clone()));
    }
    Ok(())
}

fn config(world: &World, node: &Node, net: SimNet) -> EmbeddedConfig {
    let (log, state) = &*node.disks.borrow();
    EmbeddedConfig {
        node_id: node.member.get(),
        name: node.host.clone(),
        cache_bytes: CACHE_BYTES,
        clock: Arc::new(node.clock.clone()),
        peers: Some(PeerConfig {
            address: node.address(),
            net: Arc::new(net),
            heartbeat: HEARTBEAT,
            election_timeout: ELECTION_TIMEOUT,
        }),
        join: node.join.get(),
        inline: true,
        seed: Some(mix(world.seed ^ mix(node.member.get() << 20 | node.start.get()))),
        ..EmbeddedConfig::new(Storage::Backends { log: Box::new(log.open()), state: Box::new(state.open()) })
    }
}

/// Watches the full keyspace while the member runs, and records every revision.
async fn observe(world: Rc<World>, node: Rc<Node>, store: Arc<Embedded>) {
    loop {
        let start = node.seen.get() + 1;
        let range = KeyRange::prefix("");
        let request =
            WatchRequest { start_revision: start, progress_notify: true, ..WatchRequest::new(range.clone()) };
        match store.watch(request).await {
            Ok(mut stream) => {
                let watch = world.watch(node.site(), range, start);
                while let Some(message) = stream.recv().await {
                    match message {
                        Ok(WatchMessage::Events { revision, events }) => {
                            world.item(watch, Item::Events { revision, events: events.clone() });
                            world.observe(revision, events);
                            node.seen.set(revision);
                        }
                        Ok(WatchMessage::Progress { revision }) => {
                            world.item(watch, Item::Progress { revision });
                        }
                        Err(e @ (Error::Closed | Error::MemberRemoved)) => {
                            return world.watch_ended(watch, WatchEnd::Error(e));
                        }
                        Err(e) => world.watch_ended(watch, WatchEnd::Error(e)),
                    }
                }
            }
            // Only observed revisions are ever compacted, so another member has seen these.
            Err(Error::Compacted { compact_revision }) => {
                node.seen.set(compact_revision.max(node.seen.get() + 1) - 1);
            }
            Err(Error::Closed | Error::MemberRemoved) => return,
            Err(e) => world.fail(format!("{} rejected a watch: {e}", node.host)),
        }
        tokio::time::sleep(REWATCH_DELAY).await;
    }
}
