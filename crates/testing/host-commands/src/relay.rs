//! Relays TCP connections between the pod network and a host command, which uses the host's network.
//!
//! Inbound, the pod listens on each port that the command listens on. Manifests often omit ports, and a declared one
//! may belong to another replica or an unrelated program, so the command's sockets are discovered instead. Outbound,
//! a loopback port leads to the API server, which then sees the connections as the pod's.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use coracle_containers::host_container::ProcessIo;
use coracle_cri::runtime::v1::ContainerConfig;
use coracle_pod_network::{Listener, PodNet, Stream};
use coracle_util::budget::Resource;
use rustix::process::Pid;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::procfs::{self, ListeningSocket};

/// The first interval between checks for new listeners. It grows by a tenth each time, up to the maximum.
const POLL_PERIOD_MIN: Duration = Duration::from_millis(10);
const POLL_PERIOD_MAX: Duration = Duration::from_millis(200);
/// The command's processes are inspected when the machine's listeners change, and otherwise once in this many
/// checks, in case a process that was forking has been missed.
const POLLS_PER_INSPECTION: usize = 10;

/// Keeps the pod's listeners in step with those of the processes below `supervisor`.
pub(super) async fn forward_ports(supervisor: Pid, net: &PodNet, io: &ProcessIo) -> ! {
    // By port: the socket's inode, and the task that accepts connections unless the port is taken within the pod.
    let mut forwards: HashMap<u16, (u64, Option<AbortOnDropHandle<()>>)> = HashMap::new();
    let mut known = BTreeSet::new();
    let mut period = POLL_PERIOD_MIN;
    let mut polls = 0;
    loop {
        sleep(period).await;
        period = (period + period / 10).min(POLL_PERIOD_MAX);
        polls = (polls + 1) % POLLS_PER_INSPECTION;
        let Ok(sockets) = tokio::task::spawn_blocking(procfs::listening_sockets).await else { continue };
        if sockets == known && polls != 0 {
            continue;
        }
        let Ok(held) = tokio::task::spawn_blocking(move || procfs::sockets_below(supervisor)).await else {
            continue;
        };
        for (_, (_, task)) in forwards.extract_if(|_, (inode, _)| !held.contains(inode)).collect::<Vec<_>>() {
            let Some(task) = task else { continue };
            // Wait until the port is free, since the command may have reopened it.
            task.abort();
            let _ = task.await;
        }
        for ListeningSocket { address, inode } in sockets.iter().filter(|socket| held.contains(&socket.inode))
        {
            if let Entry::Vacant(entry) = forwards.entry(address.port()) {
                entry.insert((*inode, forward(*address, net, io)));
            }
        }
        known = sockets;
    }
}

/// Opens the pod's port for the command's listener at `address`.
fn forward(address: SocketAddr, net: &PodNet, io: &ProcessIo) -> Option<AbortOnDropHandle<()>> {
    match net.listen(None, address.port()) {
        Ok(listener) => Some(AbortOnDropHandle::new(tokio::spawn(accept_inbound(listener, address)))),
        Err(error) => {
            io.log_error(&format!("failed to open port {} of the pod: {error}", address.port()));
            None
        }
    }
}

/// Connections outlive the listener, so that a command can finish its requests when it shuts down. The pod's
/// descriptor limit bounds them; further ones are reset.
async fn accept_inbound(mut listener: Listener, address: SocketAddr) {
    let ips: Vec<IpAddr> = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => vec![Ipv4Addr::LOCALHOST.into()],
        // Containers often have dual-stack sockets but no IPv6 address.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => vec![Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()],
        ip => vec![ip],
    };
    let targets: Vec<_> = ips.into_iter().map(|ip| SocketAddr::new(ip, address.port())).collect();
    while let Ok(stream) = listener.accept().await {
        let targets = targets.clone();
        tokio::spawn(async move {
            let Ok(_descriptor) = stream.budget().reserve(Resource::Descriptors, 1) else {
                return stream.abort();
            };
            match TcpStream::connect(&targets[..]).await {
                Ok(socket) => splice(stream, socket).await,
                Err(_) => stream.abort(),
            }
        });
    }
}

/// A loopback port that leads to the address at which the pod reaches the API server.
pub(super) struct ApiRelay {
    listener: TcpListener,
    address: SocketAddr,
    server: (String, u16),
}

impl ApiRelay {
    pub(super) fn bind(config: &ContainerConfig) -> io::Result<Self> {
        let variable = |name: &str| Some(&config.envs.iter().rfind(|variable| variable.key == name)?.value);
        let port = variable("KUBERNETES_SERVICE_PORT").and_then(|port| port.parse().ok());
        let server = variable("KUBERNETES_SERVICE_HOST").cloned().zip(port).ok_or_else(|| {
            io::Error::other("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is missing or invalid")
        })?;
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, listener: TcpListener::from_std(listener)?, server })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Relays connections until dropped. They count against the pod's limits; further ones are closed.
    pub(super) async fn run(&self, net: &PodNet) -> ! {
        let mut connections = JoinSet::new();
        loop {
            let (socket, _) = coracle_util::fair::accept(&self.listener).await;
            while connections.try_join_next().is_some() {}
            let net = net.clone();
            let (host, port) = self.server.clone();
            connections.spawn(async move {
                if let Some(ip) = net.lookup(&host).await.ok().and_then(|ips| ips.first().copied())
                    && let Ok(stream) = net.connect(SocketAddr::new(ip, port)).await
                {
                    splice(stream, socket).await;
                }
            });
        }
    }
}

async fn splice(mut stream: Stream, mut socket: TcpStream) {
    // Best effort: it only keeps small writes from waiting for acknowledgments.
    let _ = socket.set_nodelay(true);
    if tokio::io::copy_bidirectional(&mut stream, &mut socket).await.is_err() {
        stream.abort();
    }
}
