//! Listening on an address that this machine may not have yet, as when a device boots before Wi-Fi or DHCP is up.
//!
//! On Linux, sockets for the addresses passed to [`allow_unassigned`] use `IP_FREEBIND`, and receive traffic whenever
//! the address is assigned. Binding any other unassigned address fails as usual.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};

use parking_lot::RwLock;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The standard library's backlog, in connections.
const BACKLOG: i32 = 128;

static ALLOWED: RwLock<Vec<IpAddr>> = RwLock::new(Vec::new());

/// Lets this process listen on `address` even while no interface has it.
pub fn allow_unassigned(address: IpAddr) {
    ALLOWED.write().push(address);
}

/// Whether no interface of this machine has `address`.
#[must_use]
pub fn is_unassigned(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Like [`TcpListener::bind`].
///
/// # Errors
/// If the address cannot be bound.
pub fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    if !is_allowed(address) {
        return TcpListener::bind(address);
    }
    let socket = open(address, SocketType::STREAM)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Like [`UdpSocket::bind`].
///
/// # Errors
/// If the address cannot be bound.
pub fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    if !is_allowed(address) {
        return UdpSocket::bind(address);
    }
    let socket = open(address, SocketType::DGRAM)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// Prepares a socket that the caller then binds to `address`.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn prepare(socket: &impl AsFd, address: SocketAddr) {
    #[cfg(target_os = "linux")]
    if is_allowed(address) {
        // This also applies to IPv6 sockets. Some sandboxes lack the option; `bind` then reports a missing address.
        let _ = sockopt::set_ip_freebind(socket, true);
    }
}

fn is_allowed(address: SocketAddr) -> bool {
    cfg!(target_os = "linux") && ALLOWED.read().contains(&address.ip())
}

fn open(address: SocketAddr, kind: SocketType) -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    let flags = SocketFlags::CLOEXEC;
    #[cfg(not(target_os = "linux"))]
    let flags = SocketFlags::empty();
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, kind, flags, None)?;
    prepare(&socket, address);
    Ok(socket)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn binds_unassigned_address_only_if_allowed() {
        let address = SocketAddr::from(([203, 0, 113, 77], 0));
        assert_eq!(tcp(address).is_err(), is_unassigned(address.ip()));
        allow_unassigned(address.ip());
        assert_eq!(tcp(address).unwrap().local_addr().unwrap().ip(), address.ip());
        assert_eq!(udp(address).unwrap().local_addr().unwrap().ip(), address.ip());
    }
}
