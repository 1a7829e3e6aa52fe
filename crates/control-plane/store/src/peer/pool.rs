//! Per-peer state: addresses and connections.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use coracle_util::backoff::Backoff;
use parking_lot::{Mutex, RwLock};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use super::link::{AppendStream, CallError, Link};
use super::{
    DIAL_TIMEOUT, GOODBYE_TIMEOUT, PeerNet, REDIAL_BACKOFF,
    frame::{FrameReader, FrameWriter, Message, framed, record_traffic},
    wire::{self, Hello, Lane},
};
use crate::metrics::{PeerMetrics, member_label};

/// Wire codes for why a hello was rejected.
const REFUSED_OTHER: u8 = 0;
const REFUSED_REMOVED: u8 = 1;
const REFUSED_RETIRED: u8 = 2;

/// The connection pool for the other members. Clones share it.
#[derive(Clone)]
pub(crate) struct Peers(Arc<Shared>);

struct Shared {
    own_id: u64,
    /// Id of the cluster; 0 until it is known.
    cluster: AtomicU64,
    net: Arc<dyn PeerNet>,
    addresses: RwLock<BTreeMap<u64, String>>,
    slots: Mutex<BTreeMap<(u64, Lane), Slot>>,
    removed: watch::Sender<bool>,
    /// The data directory, in which a removal is recorded.
    dir: Option<PathBuf>,
    /// When canceled, incoming connections drain and send `GOODBYE`.
    draining: CancellationToken,
    connections: TaskTracker,
    /// When canceled, all connections are aborted.
    closing: CancellationToken,
    metrics: PeerMetrics,
}

#[derive(Clone)]
enum State {
    Dialling,
    Up(Arc<Link>),
    Down(String),
}

struct Slot {
    state: watch::Receiver<State>,
    backoff: Backoff,
    retry_at: Instant,
}

impl Peers {
    pub(crate) fn new(own_id: u64, net: Arc<dyn PeerNet>, dir: Option<PathBuf>) -> Self {
        Self(Arc::new(Shared {
            own_id,
            cluster: AtomicU64::new(0),
            net,
            addresses: RwLock::default(),
            slots: Mutex::default(),
            removed: watch::Sender::new(false),
            dir,
            draining: CancellationToken::new(),
            connections: TaskTracker::new(),
            closing: CancellationToken::new(),
            metrics: PeerMetrics::default(),
        }))
    }

    pub(crate) fn net(&self) -> &dyn PeerNet {
        &*self.0.net
    }

    pub(crate) fn metrics(&self) -> &PeerMetrics {
        &self.0.metrics
    }

    pub(super) fn connections(&self) -> &TaskTracker {
        &self.0.connections
    }

    pub(super) fn draining(&self) -> &CancellationToken {
        &self.0.draining
    }

    pub(super) fn closing(&self) -> &CancellationToken {
        &self.0.closing
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.0.cluster.load(Ordering::Acquire)
    }

    /// Sets the id of this member's cluster.
    pub(crate) fn set_cluster_id(&self, cluster: u64) {
        self.0.cluster.store(cluster, Ordering::Release);
    }

    /// Sets a member's address. A changed address drops the connections to the old one.
    pub(crate) fn set_address(&self, member: u64, address: &str) {
        let mut addresses = self.0.addresses.write();
        if addresses.get(&member).is_some_and(|known| known == address) {
            return;
        }
        let moved = addresses.insert(member, address.to_owned()).is_some();
        drop(addresses);
        if moved {
            self.0.slots.lock().retain(|(of, _), _| *of != member);
        }
    }

    /// Subscribes to whether this member has been removed from the cluster.
    pub(crate) fn watch_removed(&self) -> watch::Receiver<bool> {
        self.0.removed.subscribe()
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.0.removed.borrow()
    }

    /// Stops this member permanently, also after a restart.
    pub(crate) fn mark_removed(&self) {
        if let Some(Err(error)) = self.0.dir.as_deref().map(crate::datadir::mark_removed) {
            tracing::warn!(%error, "failed to record the removal in the data directory");
        }
        self.stop_serving();
    }

    fn stop_serving(&self) {
        if !self.0.removed.send_replace(true) {
            tracing::error!("this member was removed from the cluster and no longer serves requests");
        }
    }

    /// Drains incoming connections, so that peers learn which requests were processed, then aborts the rest.
    pub(crate) async fn drain(&self) {
        self.0.draining.cancel();
        self.0.connections.close();
        if timeout(GOODBYE_TIMEOUT, self.0.connections.wait()).await.is_err() {
            tracing::debug!("timed out waiting for peer connections to close");
        }
        self.close();
    }

    /// Aborts every connection, as a crash would.
    pub(crate) fn close(&self) {
        self.0.closing.cancel();
        self.0.slots.lock().clear();
    }

    /// Sends a request to a member on the control lane and waits for the response.
    pub(crate) async fn request(
        &self,
        member: u64,
        kind: u8,
        payload: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.link(member, Lane::Control).await?;
        // Unlike other requests, a status probe waits for no disk and no third member.
        let probed_at = (kind == wire::STATUS).then(Instant::now);
        let response = link.request(kind, payload.into(), timeout).await?;
        if let Some(probed_at) = probed_at {
            self.0.metrics.round_trip.with([&member_label(member)]).observe(probed_at.elapsed());
        }
        Ok(response)
    }

    /// Returns the connection to a member, dialing if needed. The dial continues if the caller is canceled.
    pub(crate) async fn link(&self, member: u64, lane: Lane) -> Result<Arc<Link>, CallError> {
        let mut state = self.slot(member, lane)?;
        let state = state.wait_for(|state| !matches!(state, State::Dialling)).await;
        match state.as_deref() {
            Ok(State::Up(link)) => Ok(link.clone()),
            Ok(State::Down(why)) => Err(CallError::NotSent(why.clone())),
            Ok(State::Dialling) | Err(_) => Err(CallError::NotSent("the store is closing".into())),
        }
    }

    fn slot(&self, member: u64, lane: Lane) -> Result<watch::Receiver<State>, CallError> {
        let mut slots = self.0.slots.lock();
        let now = Instant::now();
        let mut has_failed = false;
        if let Some(slot) = slots.get(&(member, lane)) {
            match &*slot.state.borrow() {
                State::Up(link) if !link.is_closed() => return Ok(slot.state.clone()),
                State::Dialling => return Ok(slot.state.clone()),
                State::Down(why) if now < slot.retry_at => return Err(CallError::NotSent(why.clone())),
                State::Down(_) => has_failed = true,
                State::Up(_) => {}
            }
        }
        if self.0.closing.is_cancelled() {
            return Err(CallError::NotSent("the store is closing".into()));
        }
        let (sender, receiver) = watch::channel(State::Dialling);
        let failed = slots.remove(&(member, lane)).filter(|_| has_failed);
        let backoff =
            failed.map_or_else(|| Backoff::new(REDIAL_BACKOFF.0, REDIAL_BACKOFF.1), |slot| slot.backoff);
        slots.insert((member, lane), Slot { state: receiver.clone(), backoff, retry_at: now });
        let this = self.clone();
        tokio::spawn(async move {
            let dialled = this.dial(member, lane).await;
            let state = match dialled {
                Ok((reader, writer)) => State::Up(Link::start(reader, writer, &this.0.closing)),
                Err(e) => {
                    tracing::debug!(member, error = %e, "failed to connect to member");
                    this.record_dial_failure(member, lane);
                    State::Down(format!("failed to connect to member {member}: {e}"))
                }
            };
            // The caller may have been dropped, but the slot keeps a receiver.
            sender.send_replace(state);
        });
        Ok(receiver)
    }

    fn record_dial_failure(&self, member: u64, lane: Lane) {
        self.0.metrics.send_failures.with([&member_label(member)]).inc();
        if let Some(slot) = self.0.slots.lock().get_mut(&(member, lane)) {
            slot.retry_at = Instant::now() + slot.backoff.next_delay();
        }
    }

    /// Connects to a member and exchanges hellos.
    pub(super) async fn dial(&self, member: u64, lane: Lane) -> io::Result<(FrameReader, FrameWriter)> {
        let address = self.0.addresses.read().get(&member).cloned().unwrap_or_default();
        if address.is_empty() {
            return Err(io::Error::other("unknown member address"));
        }
        let dial = async {
            let (mut reader, mut writer) = framed(self.0.net.dial(member, &address).await?);
            let hello = Hello::new(self.cluster_id(), self.0.own_id, member, lane);
            writer.send(&Message::new(wire::HELLO, 0, hello.encode())).await?;
            let reply = reader.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.check_hello_reply(member, reply)?;
            record_traffic(&mut reader, &mut writer, &self.0.metrics, member);
            Ok((reader, writer))
        };
        tokio::select! {
            biased;
            () = self.0.closing.cancelled() => Err(io::Error::other("the store is closing")),
            dialled = timeout(DIAL_TIMEOUT, dial) => dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
        }
    }

    fn check_hello_reply(&self, member: u64, reply: Message) -> io::Result<()> {
        match reply.kind {
            wire::HELLO => {
                let hello = Hello::decode(reply.payload).map_err(io::Error::other)?;
                if hello.from != member {
                    return Err(io::Error::other(format!(
                        "unexpected member ID {} in handshake",
                        hello.from
                    )));
                }
                Ok(())
            }
            wire::REFUSED => {
                let (code, why) = reply.payload.split_first().unwrap_or((&REFUSED_OTHER, b""));
                match *code {
                    REFUSED_RETIRED => self.mark_removed(),
                    // Not recorded: the peer may have been started from an outdated copy of its disk.
                    REFUSED_REMOVED => self.stop_serving(),
                    _ => {}
                }
                Err(io::Error::other(String::from_utf8_lossy(why).into_owned()))
            }
            _ => Err(io::Error::other("expected a hello message at the start of the peer handshake")),
        }
    }

    /// Validates a hello and returns the reply, or the rejection as `Err`. `is_non_member` returns whether an
    /// id is known not to be in the cluster, and `is_retired` whether this cluster replaced the sender's.
    pub(super) fn accept_hello(
        &self,
        hello: &Hello,
        is_non_member: impl Fn(u64) -> bool,
        is_retired: bool,
    ) -> Result<Message, Message> {
        let refuse = |code: u8, why: String| {
            tracing::warn!(member = hello.from, why, "rejected peer connection");
            let payload: Vec<u8> = std::iter::once(code).chain(why.bytes()).collect();
            Message::new(wire::REFUSED, 0, payload)
        };
        if is_retired {
            let why = format!("cluster {:x} was replaced by a cluster reset or a restore", hello.cluster);
            return Err(refuse(REFUSED_RETIRED, why));
        }
        if hello.to != self.0.own_id {
            let why = format!("this is member {}, not {}", self.0.own_id, hello.to);
            return Err(refuse(REFUSED_OTHER, why));
        }
        let mine = self.cluster_id();
        if hello.cluster == 0 {
            return Err(refuse(REFUSED_OTHER, "the peer has no cluster ID".into()));
        }
        if mine != 0 && mine != hello.cluster {
            let why = format!(
                "cluster ID mismatch: this member has {mine:x}, member {} has {:x}",
                hello.from, hello.cluster
            );
            return Err(refuse(REFUSED_OTHER, why));
        }
        if is_non_member(hello.from) {
            let why = format!("member {} was removed from the cluster", hello.from);
            return Err(refuse(REFUSED_REMOVED, why));
        }
        if mine == 0 {
            // A member that is waiting to be added joins the first cluster that contacts it.
            self.set_cluster_id(hello.cluster);
        }
        let reply = Hello::new(hello.cluster, self.0.own_id, hello.from, hello.lane);
        Ok(Message::new(wire::HELLO, 0, reply.encode()))
    }
}
