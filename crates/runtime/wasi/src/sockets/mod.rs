//! `wasi:sockets` over the pod's network: TCP, UDP and name lookup. Nothing here can reach the host's own
//! sockets.
//!
//! The traits are wasmtime-wasi's, generated from the WIT of WASI 0.2. The `p3` modules implement those of 0.3 on
//! the same sockets.

mod lookup;
pub(crate) mod p3;
mod stream;
mod tcp;
mod udp;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use coracle_pod_network::{Error, PodNet};
use coracle_util::budget::Budget;
use wasmtime::component::{HasData, Linker, Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::sockets::network::{self, ErrorCode, HostNetwork, IpAddressFamily, Network};
use wasmtime_wasi::p2::bindings::sockets::{
    ip_name_lookup, tcp as tcp_bindings, tcp_create_socket, udp as udp_bindings, udp_create_socket,
};
use wasmtime_wasi::p2::{IoError, SocketError};

use crate::handles::{retag, retag_owned};
use crate::spawn::Spawner;

pub(crate) use stream::{Reader, Writer, split};

/// Host state for the `wasi:sockets` bindings.
pub(crate) struct Sockets<'a> {
    pub(crate) net: &'a PodNet,
    pub(crate) budget: &'a Budget,
    /// `None` for instances that are not processes.
    pub(crate) spawner: Option<&'a Spawner>,
    pub(crate) table: &'a mut ResourceTable,
}

struct HasSockets;

impl HasData for HasSockets {
    type Data<'a> = Sockets<'a>;
}

/// Adds the socket interfaces to the linker. If they are already defined, shadowing must be allowed.
pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    sockets: fn(&mut T) -> Sockets<'_>,
) -> wasmtime::Result<()> {
    tcp_bindings::add_to_linker::<T, HasSockets>(linker, sockets)?;
    tcp_create_socket::add_to_linker::<T, HasSockets>(linker, sockets)?;
    udp_bindings::add_to_linker::<T, HasSockets>(linker, sockets)?;
    udp_create_socket::add_to_linker::<T, HasSockets>(linker, sockets)?;
    ip_name_lookup::add_to_linker::<T, HasSockets>(linker, sockets)
}

/// Every socket interface needs this for error conversion; `wasi:sockets/network` itself is not replaced.
impl network::Host for Sockets<'_> {
    fn convert_error_code(&mut self, error: SocketError) -> wasmtime::Result<ErrorCode> {
        error.downcast()
    }

    fn network_error_code(&mut self, _: Resource<IoError>) -> wasmtime::Result<Option<ErrorCode>> {
        Ok(None)
    }
}

impl HostNetwork for Sockets<'_> {
    fn drop(&mut self, this: Resource<Network>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

fn error_code(error: &Error) -> ErrorCode {
    match error {
        Error::ConnectionRefused(_) | Error::DeniedByPolicy(_) => ErrorCode::ConnectionRefused,
        Error::TimedOut(_) => ErrorCode::Timeout,
        Error::Unreachable { .. } | Error::Detached => ErrorCode::RemoteUnreachable,
        Error::AccessDenied { .. } => ErrorCode::AccessDenied,
        Error::AddressInUse(_) => ErrorCode::AddressInUse,
        Error::AddressNotAvailable(_) => ErrorCode::AddressNotBindable,
        Error::PortsExhausted(_) | Error::Exhausted(_) => ErrorCode::NewSocketLimit,
        Error::NameNotFound(_) => ErrorCode::NameUnresolvable,
        Error::LookupTimedOut(_) => ErrorCode::TemporaryResolverFailure,
        _ => ErrorCode::Unknown,
    }
}

/// Checks that an address belongs to a socket's family. IPv6 sockets do not support IPv4-mapped addresses.
fn check_address(family: IpAddressFamily, address: SocketAddr) -> Result<(), ErrorCode> {
    match (family, address.ip(), address.ip().to_canonical()) {
        (IpAddressFamily::Ipv4, IpAddr::V4(_), _) | (IpAddressFamily::Ipv6, _, IpAddr::V6(_)) => Ok(()),
        _ => Err(ErrorCode::InvalidArgument),
    }
}

/// The address to which a socket binds implicitly.
fn any_address(family: IpAddressFamily) -> SocketAddr {
    match family {
        IpAddressFamily::Ipv4 => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddressFamily::Ipv6 => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

fn check_nonzero<T: Default + PartialEq>(value: T) -> Result<T, ErrorCode> {
    if value == T::default() {
        return Err(ErrorCode::InvalidArgument);
    }
    Ok(value)
}
