//! Outbound connections of Coracle's components.
//!
//! - [`connect`] opens TCP connections, through a proxy if the environment sets one.
//! - [`http_client`] sends HTTP requests.
//! - [`Dialer`] connects HTTP clients that way, or through a [`Relay`].
//! - [`Proxies`] and [`forward_requests`] let the pod network use the same proxy.
//! - [`connect_untrusted`] connects to addresses that tenants choose.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod dialer;
mod forward;
mod host_ports;
pub mod http_client;
mod local_kubelet;
mod proxy;
mod relay;
mod tcp;
mod untrusted;

pub use dialer::{Dialed, Dialer};
pub use forward::{SelectHost, forward_requests};
pub use host_ports::HostPorts;
pub use local_kubelet::LocalKubelet;
pub use proxy::{Proxies, Proxy, TunnelError};
pub use relay::Relay;
pub use tcp::{API_DEAD_PEER_TIMEOUT, DEAD_PEER_TIMEOUT, bare_host, connect, connect_with_heartbeat};
pub use untrusted::{connect_untrusted, forbidden_reason};
