//! Where NetworkPolicies are asked: as something leaves a pod of this node, and as something comes to one.
//! What they refuse looks as if nobody listened, so that a guest hears of it soon.
//!
//! A pod that has just started may be newer than the last sync. Its connections wait for the next one, and
//! its datagrams are lost, as on a network that is not ready: it is isolated from its first moment. Its
//! address may also not be known yet to those who would let it in, so that no connection is refused at once,
//! and what datagrams they get of it waits as well.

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

/// How long a connection that is not allowed waits for a sync that allows it. A busy master takes a second to
/// tell of a new pod, and proxies of a large cluster may rest for another. Where policies drop packets instead,
/// a connection comes to be whenever they let it, and its third try comes after as long.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);

/// Datagrams that wait for a sync that lets them in; the next ones are lost. Somebody who is refused for good
/// makes a node keep up to 8 MiB.
pub(super) const HELD_MAX: usize = 128;

/// How long somebody waits for a sync to change a verdict, counted from the first verdict.
#[derive(Debug, Clone, Copy)]
struct VerdictTimeouts {
    denied: Duration,
    undecided: Duration,
}

/// On whose behalf something is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Originator<'a> {
    /// A pod of this node.
    Pod(&'a Pod),
    /// This node, as for probes.
    Node,
    /// A pod of another node, or a client outside of the cluster that came to a port of the host.
    Remote(IpAddr),
}

impl Originator<'_> {
    /// Whether it may reach what the host may.
    pub(super) fn is_host_network(self) -> bool {
        matches!(self, Self::Pod(pod) if pod.spec.host_network)
    }

    /// The client for whom this node speaks.
    pub(super) fn client(self) -> Option<IpAddr> {
        match self {
            Self::Remote(client) => Some(client),
            Self::Pod(_) | Self::Node => None,
        }
    }

    /// The address that pods of this node judge; none for the node itself, which is always let in.
    fn policy_peer(self) -> Option<IpAddr> {
        match self {
            Self::Pod(pod) => (!pod.spec.host_network).then_some(pod.ip),
            Self::Node => None,
            Self::Remote(address) => Some(address),
        }
    }
}

impl Fabric {
    /// Waits until NetworkPolicies allow a connection from a pod of this node.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`]; [`Error::TimedOut`] where nothing is known of the pod for long.
    pub(super) async fn authorize_egress(
        &self,
        originator: Originator<'_>,
        to: SocketAddr,
    ) -> Result<(), Error> {
        match originator {
            // A Service may lead a pod to itself.
            Originator::Pod(pod) if pod.ip != to.ip() => {
                self.authorize_flow(pod, egress(to, Protocol::Tcp), to).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until NetworkPolicies allow a connection to a pod of this node.
    ///
    /// # Errors
    /// As for the way out.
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

    async fn authorize_flow(&self, pod: &Pod, flow: Flow, to: SocketAddr) -> Result<(), Error> {
        let timeouts = VerdictTimeouts { denied: REFUSAL_GRACE, undecided: CONNECT_TIMEOUT };
        match self.await_verdict(|routes| routes.policies.evaluate(&pod.spec, &flow), timeouts).await {
            Verdict::Allowed => Ok(()),
            Verdict::Denied => Err(Error::ConnectionRefused(to)),
            Verdict::Undecided => Err(Error::TimedOut(to)),
        }
    }

    /// Waits until it is known what a new pod is held to, but not for long: there may be no API server.
    pub(crate) async fn wait_for_policies(&self, pod: &Pod) {
        let timeouts = VerdictTimeouts { denied: Duration::ZERO, undecided: REFUSAL_GRACE };
        // Whatever is asked about the pod is decided from then on.
        self.await_verdict(|routes| routes.evaluate_external_dns(&pod.spec), timeouts).await;
    }

    /// Waits to know whether a pod may ask for names outside of the cluster.
    pub(super) async fn allows_external_dns(&self, pod: &Pod) -> bool {
        let timeouts = VerdictTimeouts { denied: Duration::ZERO, undecided: CONNECT_TIMEOUT };
        self.await_verdict(|routes| routes.evaluate_external_dns(&pod.spec), timeouts).await
            == Verdict::Allowed
    }

    /// Judges by the policies in force, and by those of each sync that comes while there is patience.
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
            // After the subscription, so that no sync is missed.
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

    /// Whether a datagram may leave a pod of this node; if not, it is lost.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`], where a policy says so.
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

    /// Hands a datagram to a pod of this node. One that it may not have waits for leave, as connections do, and
    /// is then lost.
    ///
    /// # Errors
    /// [`Error::ConnectionRefused`], where nobody is.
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

    /// Keeps a datagram until a sync lets it in.
    fn hold_datagram(&self, pod: &Arc<Pod>, flow: Flow, datagram: Datagram, to: SocketAddr) {
        let Ok(permit) = Arc::clone(&self.inner.held_datagrams).try_acquire_owned() else { return };
        let (fabric, pod) = (self.clone(), Arc::clone(pod));
        self.inner.runtime.spawn(async move {
            if fabric.authorize_flow(&pod, flow, to).await.is_ok() {
                pod.conntrack.insert((to.port(), datagram.from), Instant::now());
                // Its receiver may have gone.
                let _ = datagram_socket::deliver(&pod, datagram, to);
            }
            drop(permit);
        });
    }

    /// Judges a datagram between a port of the pod and its peer. Answers to what passed do.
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
