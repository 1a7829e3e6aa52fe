//! NetworkPolicy enforcement on egress from and ingress to this node's pods. Denied traffic looks like a
//! closed port, so that the guest fails fast.
//!
//! A new pod may be missing from the last sync. Its connections wait for the next sync and its datagrams are
//! dropped, so it is isolated from the start. The policies of its peers may not list its address yet either,
//! so denied connections and denied incoming datagrams get a grace period.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_cri::network::v1::Protocol;

use super::{CONNECT_TIMEOUT, Fabric, datagram_socket};
use crate::datagram::Datagram;
use crate::error::Error;
use crate::pod::Pod;
use crate::policies::{Direction, Flow, Verdict};
use crate::routes::Routes;

/// How long a denied connection waits for a sync that allows it. A busy server takes a second to report a new
/// pod, and in a large cluster proxies may delay their sync by another. Implementations that drop packets get
/// the same effect from retransmission: the third SYN is sent after this long.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);

/// Maximum datagrams waiting for a sync that allows them; further ones are dropped. A permanently denied
/// sender can make a node buffer up to 8 MiB.
pub(super) const HELD_MAX: usize = 128;

/// How long to wait for a sync to change each verdict, counted from the first evaluation.
#[derive(Debug, Clone, Copy)]
struct VerdictTimeouts {
    denied: Duration,
    undecided: Duration,
}

/// What a node knows about the NetworkPolicies for an external client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IngressVerdict {
    /// The destination is a pod of this node, and its policies allow the client now.
    Allowed,
    /// The destination is a pod of another node, which evaluates the policies for each new connection.
    Remote,
    /// The client is not allowed yet, or the destination can stand for several pods. Only connecting gives a result.
    Unknown,
}

/// The original source of a connection or datagram.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Originator<'a> {
    /// A pod of this node.
    Pod(&'a Pod),
    /// This node, as for probes.
    Node,
    /// A pod on another node, or an external client that connected to a port of the host.
    Remote(IpAddr),
}

impl<'a> Originator<'a> {
    /// The namespace whose share of the node's resources it uses; empty unless it is a pod of this node.
    pub(super) fn namespace(self) -> &'a str {
        match self {
            Self::Pod(pod) => &pod.spec.namespace,
            Self::Node | Self::Remote(_) => "",
        }
    }

    /// Whether it is a `hostNetwork` pod, which may reach whatever the host can.
    pub(super) fn is_host_network(self) -> bool {
        matches!(self, Self::Pod(pod) if pod.spec.host_network)
    }

    /// The remote client on whose behalf this node connects, if any.
    pub(super) fn client(self) -> Option<IpAddr> {
        match self {
            Self::Remote(client) => Some(client),
            Self::Pod(_) | Self::Node => None,
        }
    }

    /// The peer address that ingress policies see; `None` for the node itself, which is always allowed.
    fn policy_peer(self) -> Option<IpAddr> {
        match self {
            Self::Pod(pod) => (!pod.spec.host_network).then_some(pod.ip),
            Self::Node => None,
            Self::Remote(address) => Some(address),
        }
    }
}

impl Fabric {
    /// Evaluates the policies for a TCP connection from `client` to `to`, without connecting or waiting.
    #[must_use]
    pub fn ingress_verdict(&self, client: IpAddr, to: SocketAddr) -> IngressVerdict {
        let routes = self.inner.routes.load();
        if routes.is_service_ip(&to.ip()) || routes.service(&to).is_some() || routes.host_route(&to).is_some()
        {
            return IngressVerdict::Unknown;
        }
        let Some(pod) = self.local_pod(to.ip()) else {
            let node = routes.node_by_pod_ip(&to.ip());
            let is_remote = node.is_some_and(|node| node.name != self.inner.config.node_name);
            return if is_remote { IngressVerdict::Remote } else { IngressVerdict::Unknown };
        };
        match routes.policies.evaluate(&pod.spec, &ingress(client, to, Protocol::Tcp)) {
            Verdict::Allowed => IngressVerdict::Allowed,
            Verdict::Denied | Verdict::Undecided => IngressVerdict::Unknown,
        }
    }

    /// Waits until NetworkPolicies allow a connection from a pod of this node.
    ///
    /// # Errors
    /// [`Error::DeniedByPolicy`] if denied; [`Error::TimedOut`] if no sync covers the pod in time.
    pub(super) async fn authorize_egress(
        &self,
        originator: Originator<'_>,
        to: SocketAddr,
    ) -> Result<(), Error> {
        match originator {
            // A Service may route a pod to itself (hairpin).
            Originator::Pod(pod) if pod.ip != to.ip() => {
                self.authorize_flow(pod, egress(to, Protocol::Tcp), to).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until NetworkPolicies allow a connection to a pod of this node.
    ///
    /// # Errors
    /// As for `authorize_egress`.
    pub(crate) async fn authorize_ingress(
        &self,
        pod: &Pod,
        originator: Originator<'_>,
        to: SocketAddr,
    ) -> Result<(), Error> {
        match originator.policy_peer() {
            Some(peer) if peer != pod.ip => {
                self.authorize_flow(pod, ingress(peer, to, Protocol::Tcp), to).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until NetworkPolicies allow a pod to connect to the port of `to`, at whatever address.
    ///
    /// # Errors
    /// As for `authorize_egress`.
    pub(super) async fn authorize_egress_anywhere(&self, pod: &Pod, to: SocketAddr) -> Result<(), Error> {
        self.authorize(|routes| routes.policies.evaluate_egress_anywhere(&pod.spec, to.port()), to).await
    }

    /// Whether the current policies allow a pod to connect to `port`, at whatever address.
    pub(super) fn allows_egress_anywhere(&self, pod: &Pod, port: u16) -> bool {
        self.routes().policies.evaluate_egress_anywhere(&pod.spec, port) == Verdict::Allowed
    }

    async fn authorize_flow(&self, pod: &Pod, flow: Flow, to: SocketAddr) -> Result<(), Error> {
        self.authorize(|routes| routes.policies.evaluate(&pod.spec, &flow), to).await
    }

    async fn authorize(&self, evaluate: impl Fn(&Routes) -> Verdict, to: SocketAddr) -> Result<(), Error> {
        let timeouts = VerdictTimeouts { denied: REFUSAL_GRACE, undecided: CONNECT_TIMEOUT };
        match self.await_verdict(evaluate, timeouts).await {
            Verdict::Allowed => Ok(()),
            Verdict::Denied => Err(Error::DeniedByPolicy(to)),
            Verdict::Undecided => Err(Error::TimedOut(to)),
        }
    }

    /// Waits until a new pod's policies are known, but only briefly: there may be no API server.
    pub(crate) async fn wait_for_policies(&self, pod: &Pod) {
        let timeouts = VerdictTimeouts { denied: Duration::ZERO, undecided: REFUSAL_GRACE };
        // Any check will do: once one is decided for the pod, all are.
        self.await_verdict(|routes| routes.evaluate_external_dns(&pod.spec), timeouts).await;
    }

    /// Whether a pod may resolve names outside the cluster. Waits until its policies are known.
    pub(super) async fn allows_external_dns(&self, pod: &Pod) -> bool {
        let timeouts = VerdictTimeouts { denied: Duration::ZERO, undecided: CONNECT_TIMEOUT };
        self.await_verdict(|routes| routes.evaluate_external_dns(&pod.spec), timeouts).await
            == Verdict::Allowed
    }

    /// Evaluates the current policies, and again after each sync until allowed or timed out.
    async fn await_verdict(
        &self,
        evaluate: impl Fn(&Routes) -> Verdict,
        timeouts: VerdictTimeouts,
    ) -> Verdict {
        let evaluate = || evaluate(&self.inner.routes.load());
        if evaluate() == Verdict::Allowed {
            return Verdict::Allowed;
        }
        let started_at = Instant::now();
        let mut syncs = self.inner.syncs.subscribe();
        loop {
            // Evaluate after subscribing, so that no sync is missed.
            let verdict = evaluate();
            let limit = match verdict {
                Verdict::Allowed => return verdict,
                Verdict::Denied => timeouts.denied,
                Verdict::Undecided => timeouts.undecided,
            };
            let remaining = limit.saturating_sub(started_at.elapsed());
            if remaining.is_zero() || !matches!(self.timeout(remaining, syncs.changed()).await, Ok(Ok(()))) {
                return verdict;
            }
        }
    }

    /// Checks egress policies for a datagram. `false` means they are not known yet: drop it.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`] if a policy denies it.
    pub(crate) fn authorize_datagram_egress(
        &self,
        pod: &Pod,
        port: u16,
        to: SocketAddr,
    ) -> Result<bool, Error> {
        if pod.ip == to.ip() {
            return Ok(true);
        }
        match self.evaluate_datagram(pod, &egress(to, Protocol::Udp), (port, to)) {
            Verdict::Allowed => Ok(true),
            Verdict::Denied => Err(Error::ConnectionRefused(to)),
            Verdict::Undecided => Ok(false),
        }
    }

    /// Delivers a datagram to a local pod. A denied one is held for the grace period, like a connection, and
    /// then dropped.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`] if no socket is bound at `to`.
    pub(crate) fn deliver_datagram(
        &self,
        pod: &Arc<Pod>,
        originator: Originator<'_>,
        datagram: Datagram,
        to: SocketAddr,
    ) -> Result<(), Error> {
        if let Some(peer) = originator.policy_peer().filter(|peer| *peer != pod.ip) {
            let flow = ingress(peer, to, Protocol::Udp);
            if self.evaluate_datagram(pod, &flow, (to.port(), datagram.from)) != Verdict::Allowed {
                self.hold_datagram(pod, flow, datagram, to);
                return Ok(());
            }
        }
        datagram_socket::deliver(pod, datagram, to)
    }

    /// Holds a datagram until a sync allows it.
    fn hold_datagram(&self, pod: &Arc<Pod>, flow: Flow, datagram: Datagram, to: SocketAddr) {
        let Ok(permit) = Arc::clone(&self.inner.held_datagrams).try_acquire_owned() else { return };
        let fabric = self.clone();
        let pod = Arc::clone(pod);
        self.inner.runtime.spawn(async move {
            if fabric.authorize_flow(&pod, flow, to).await.is_ok() {
                pod.conntrack.insert((to.port(), datagram.from), Instant::now());
                // The socket may have been closed meanwhile.
                let _ = datagram_socket::deliver(&pod, datagram, to);
            }
            drop(permit);
        });
    }

    /// Evaluates policies for a datagram. Those of a tracked flow, such as replies, are allowed.
    fn evaluate_datagram(&self, pod: &Pod, flow: &Flow, flow_key: (u16, SocketAddr)) -> Verdict {
        let routes = self.inner.routes.load();
        if !routes.policies.may_restrict(&pod.spec) {
            return Verdict::Allowed;
        }
        let now = Instant::now();
        if pod.conntrack.refresh(flow_key, now) {
            return Verdict::Allowed;
        }
        let verdict = routes.policies.evaluate(&pod.spec, flow);
        if verdict == Verdict::Allowed {
            pod.conntrack.insert(flow_key, now);
        }
        verdict
    }
}

fn egress(to: SocketAddr, protocol: Protocol) -> Flow {
    Flow { direction: Direction::Egress, peer: to.ip(), protocol, port: to.port() }
}

fn ingress(peer: IpAddr, to: SocketAddr, protocol: Protocol) -> Flow {
    Flow { direction: Direction::Ingress, peer, protocol, port: to.port() }
}
