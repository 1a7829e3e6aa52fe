//! Sends the TCP connections that pods open to external hosts through the node's HTTP proxy.
//!
//! # Invariants
//!
//! - Only the node's process has the proxy's credentials.
//! - Connections to the cluster's own addresses, and to those that pods may not reach, never get here.
//! - NetworkPolicies apply to the destination, and not to the proxy. The proxy may resolve a name differently, so it
//!   gets one only if they allow every address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use coracle_dialer::{Proxy, SelectHost, TunnelError, forbidden_reason, forward_requests};
use http::StatusCode;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::{CONNECT_TIMEOUT, Fabric, Originator};
use crate::egress::Egress;
use crate::error::Error;
use crate::pipe;
use crate::pod::Pod;
use crate::proxied_names::{Intent, is_placeholder};
use crate::stream::{Io, Stream};

/// Maximum connections whose requests the node forwards, of which a namespace gets up to half. Further ones fail.
pub(super) const FORWARDED_CONNECTIONS_MAX: usize = 256;
const HTTP_PORT: u16 = 80;

/// How to reach an external host.
pub(super) struct ProxyRoute {
    proxy: Proxy,
    /// The name that the pod has looked up.
    name: Option<String>,
    is_name_inferred: bool,
    is_plain_http: bool,
}

impl Fabric {
    /// The proxy for a name or an address.
    pub(super) fn proxy_for(&self, host: &str, is_plain_http: bool) -> Option<Proxy> {
        let config = &self.inner.config;
        if config.egress != Egress::Allow {
            return None;
        }
        config.proxies.select(host, is_plain_http).filter(Proxy::is_supported)
    }

    /// Returns `None` if a pod's connection does not use a proxy.
    pub(super) fn proxy_route(&self, pod: &Pod, to: SocketAddr, intent: &Intent) -> Option<ProxyRoute> {
        if !self.inner.config.proxies.is_configured() || !self.is_external(to) {
            return None;
        }

        let is_plain_http =
            to.port() == HTTP_PORT || matches!(intent, Intent::Host { is_plain_http: true, .. });
        let mut names = pod.proxied_names.lock();
        let looked_up = names.name_of(to.ip());
        let name = match intent {
            _ if is_placeholder(to.ip()) => looked_up,
            Intent::Socket => looked_up,
            Intent::RestrictedSocket => None,
            Intent::Host { name, .. } => names.contains(name).then(|| name.clone()),
        };
        drop(names);

        let proxy = self.proxy_for(&name.clone().unwrap_or_else(|| host_of(to.ip())), is_plain_http)?;
        if !is_placeholder(to.ip()) {
            // `NO_PROXY` can list either the name or the address.
            self.proxy_for(&host_of(to.ip()), is_plain_http)?;
        }

        // A pod that is configured to use the proxy needs its own credentials.
        let (proxy_host, proxy_port) = proxy.address();
        let is_proxy_host = name.as_deref() == Some(proxy_host) || proxy_host.parse() == Ok(to.ip());
        if is_proxy_host && proxy_port == to.port() {
            return None;
        }
        Some(ProxyRoute { proxy, name, is_name_inferred: matches!(intent, Intent::Socket), is_plain_http })
    }

    /// Whether `to` is outside the cluster, and not forbidden to pods.
    pub(super) fn is_external(&self, to: SocketAddr) -> bool {
        let config = &self.inner.config;
        let routes = self.routes();
        let address = to.ip();
        forbidden_reason(address).is_none()
            && address != config.node_ip
            && !config.cluster_ranges.iter().any(|range| range.contains(&address))
            && !routes.is_service_ip(&address)
            && routes.service(&to).is_none()
            && routes.host_route(&to).is_none()
            && !routes.is_host_route_target(to)
            && routes.node_by_pod_ip(&address).is_none()
            && routes.node_by_ip(address).is_none()
    }

    pub(super) async fn connect_by_proxy(
        &self,
        pod: &Arc<Pod>,
        mut route: ProxyRoute,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        if is_placeholder(to.ip()) {
            if route.name.is_none() {
                return Err(Error::Unreachable { to, reason: "the address has expired".to_owned() });
            }
            self.authorize_egress_anywhere(pod, to).await?;
            return self.open_through(pod, route, from, to).await;
        }

        self.authorize_egress(Originator::Pod(pod), to).await?;
        if !self.allows_egress_anywhere(pod, to.port()) {
            route.name = None;
        }
        if !is_private(to.ip()) {
            return self.open_through(pod, route, from, to).await;
        }

        // Equipment on the site's own network must stay reachable, even if `NO_PROXY` does not list it.
        match self.connect_host(to, to).await {
            Ok(io) => Ok(io),
            Err(error) => self.open_through(pod, route, from, to).await.or(Err(error)),
        }
    }

    async fn open_through(
        &self,
        pod: &Arc<Pod>,
        route: ProxyRoute,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        let proxy = route.proxy.clone();
        let host = route.name.clone().unwrap_or_else(|| host_of(to.ip()));
        let tunnel = async move {
            let mut socket = TcpStream::connect(proxy.address()).await?;
            socket.set_nodelay(true)?;
            proxy.tunnel(&mut socket, &host, to.port()).await.map(|()| socket)
        };
        let task = self.inner.runtime.spawn(async { tokio::time::timeout(CONNECT_TIMEOUT, tunnel).await });
        let result = AbortOnDropHandle::new(task).await.map_err(|_| Error::NoRuntime)?;

        match result.map_err(|_| Error::TimedOut(to))? {
            Ok(socket) => Ok(Io::Host(socket)),
            // Many proxies allow tunnels only to port 443.
            Err(TunnelError::Status(
                StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED,
            )) if route.is_plain_http => self.forward_through(pod, route, from, to),
            Err(error) => Err(Error::Unreachable { to, reason: format!("the node's proxy: {error}") }),
        }
    }

    fn forward_through(
        &self,
        pod: &Arc<Pod>,
        route: ProxyRoute,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        let share = self.inner.forwarded_connections.try_take(&pod.spec.namespace, 1).ok_or_else(|| {
            let reason = "the namespace has too many HTTP connections through the node's proxy".to_owned();
            Error::Unreachable { to, reason }
        })?;

        let ProxyRoute { proxy, name, is_name_inferred, .. } = route;
        let pod = Arc::clone(pod);
        let host: SelectHost = Box::new(move |requested| {
            let Some(name) = &name else { return host_of(to.ip()) };
            // Several names can have the same address, and a proxy replaces the `Host` header with the one in the URL.
            let requested = requested.to_ascii_lowercase();
            let is_known = is_name_inferred && pod.proxied_names.lock().contains(&requested);
            if is_known { requested } else { name.clone() }
        });

        let (near, far) = pipe::pair();
        let client = Box::new(Stream::new(Io::Pipe(far), to, from, None));
        self.runtime().spawn(async move {
            forward_requests(client, proxy, host, to.port()).await;
            drop(share);
        });
        Ok(Io::Pipe(near))
    }
}

/// An address as the host of a URL.
fn host_of(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private(),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}
