//! UDP for core modules. The sockets are non-blocking. For the layout of addresses, see [`super::address`].
//!
//! | imported from `coracle_sockets` | does |
//! |---|---|
//! | `bind_datagrams(local, peer, opened) -> errno` | opens a socket and writes its descriptor to `opened`. If `peer` has a family, the socket exchanges datagrams only with that address |
//! | `send_to(fd, buffer, length, peer) -> errno` | sends a datagram. A socket that has a peer ignores `peer` |
//! | `receive_from(fd, buffer, length, peer, size) -> errno` | receives a datagram, and writes its sender and its size before truncation. Returns `EAGAIN` if none is waiting; `poll_oneoff` reports one as `fd_read` |

use std::future::poll_fn;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use coracle_pod_network::{DATAGRAM_BYTES_MAX, Datagram, DatagramSocket, Error};

use super::abi::Errno;
use super::address::Address;
use super::descriptors::{Descriptor, Descriptors};
use super::{Call, Result};

/// A bound UDP socket.
pub(super) struct UdpSocket {
    socket: DatagramSocket,
    pub(super) local: SocketAddr,
    pub(super) peer: Option<SocketAddr>,
    /// Taken from the socket by a poll, for the next `receive_from`.
    next: Option<std::result::Result<Datagram, Error>>,
}

impl UdpSocket {
    /// Waits for a datagram or an error.
    pub(super) async fn ready(&mut self) {
        poll_fn(|cx| self.poll(cx)).await;
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.next.is_none() {
            match ready!(self.socket.poll_receive(cx)) {
                Ok(datagram) if self.peer.is_some_and(|peer| peer != datagram.from) => {}
                next => self.next = Some(next),
            }
        }
        Poll::Ready(())
    }
}

pub(super) async fn bind_datagrams(call: &mut Call<'_>, local: u32, peer: u32, opened: u32) -> Result<()> {
    let local = Address::read(&call.memory, local)?;
    let peer = Address::read(&call.memory, peer)?;
    let mut peer = peer.ip.map(|_| peer.peer()).transpose()?;
    // As on Linux, the wildcard address means loopback, which is where replies come from.
    if let Some(peer) = peer.as_mut().filter(|peer| peer.ip().is_unspecified()) {
        peer.set_ip(if peer.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    let net = call.guest.net().clone();
    net.wait_for_policies().await;
    let socket =
        net.bind_datagrams(local.local_ip(&net, peer), local.port).map_err(|error| Errno::from(&error))?;
    let mut local = socket.local_addr();
    // As on Linux, a connected socket reports the source address of its datagrams.
    if let Some(peer) = peer.filter(|_| local.ip().is_unspecified()) {
        local.set_ip(if peer.ip().is_loopback() { peer.ip() } else { net.ip() });
    }
    let socket = Box::new(UdpSocket { socket, local, peer, next: None });
    let fd = call.descriptors().add(Descriptor::Datagrams(socket))?;
    call.memory.write_u32(opened, fd)
}

pub(super) fn send_to(call: &mut Call<'_>, fd: u32, buffer: u32, length: u32, peer: u32) -> Result<()> {
    let socket = udp_socket(&mut call.guest.state().descriptors, fd)?;
    let to = socket.peer.map_or_else(|| Address::read(&call.memory, peer)?.peer(), Ok)?;
    if length as usize > DATAGRAM_BYTES_MAX {
        return Err(Errno::Msgsize.into());
    }
    match socket.socket.send(Bytes::copy_from_slice(call.memory.get(buffer, length)?), to) {
        // Only connected sockets report a refused datagram.
        Err(Error::ConnectionRefused(_)) if socket.peer.is_none() => Ok(()),
        sent => Ok(sent.map_err(|error| Errno::from(&error))?),
    }
}

pub(super) fn receive_from(
    call: &mut Call<'_>,
    fd: u32,
    buffer: u32,
    length: u32,
    peer: u32,
    size: u32,
) -> Result<()> {
    let socket = udp_socket(call.descriptors(), fd)?;
    let _ = socket.poll(&mut Context::from_waker(Waker::noop()));
    let Datagram { from, bytes } =
        socket.next.take().ok_or(Errno::Again)?.map_err(|error| Errno::from(&error))?;
    call.memory.write(buffer, &bytes[..bytes.len().min(length as usize)])?;
    Address::write(&mut call.memory, peer, Some(from))?;
    call.memory.write_u32(size, bytes.len() as u32)
}

fn udp_socket(descriptors: &mut Descriptors, fd: u32) -> Result<&mut UdpSocket> {
    match descriptors.get_mut(fd)? {
        Descriptor::Datagrams(socket) => Ok(socket),
        _ => Err(Errno::Notsock.into()),
    }
}
