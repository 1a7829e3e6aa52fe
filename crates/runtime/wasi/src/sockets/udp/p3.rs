//! The UDP sockets of WASI 0.3. Connecting or sending binds a socket implicitly.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use coracle_util::budget;
use wasmtime::component::{Accessor, Resource};
use wasmtime_wasi::p2::bindings::sockets::network::ErrorCode as P2ErrorCode;
use wasmtime_wasi::p2::bindings::sockets::udp::HostUdpSocket as P2;
use wasmtime_wasi::p3::bindings::sockets::types::{
    ErrorCode, HostUdpSocket, HostUdpSocketWithStore, IpAddressFamily, IpSocketAddress, UdpSocket,
};
use wasmtime_wasi::p3::sockets::SocketResult;

use super::{Shared, Socket, send};
use crate::handles::{retag, retag_owned};
use crate::sockets::p3::{error, family_from_p2, family_to_p2, socket_options};
use crate::sockets::{HasSockets, Sockets, any_address, error_code};

impl Sockets<'_> {
    /// Checks that the socket can reach `peer`, and binds it if necessary.
    fn bound_for(&mut self, this: &Resource<UdpSocket>, peer: SocketAddr) -> SocketResult<Shared> {
        let net = self.net;
        let socket = self.udp_socket(&retag(this)).map_err(error)?;
        socket.check_peer(peer).map_err(error)?;
        socket.bound.clone().map_or_else(|| socket.bind(net, any_address(socket.family)).map_err(error), Ok)
    }
}

impl HostUdpSocket for Sockets<'_> {
    async fn create(&mut self, family: IpAddressFamily) -> SocketResult<Resource<UdpSocket>> {
        Ok(retag_owned(&self.table.push(Socket::new(family_to_p2(family))).map_err(error)?))
    }

    async fn bind(&mut self, this: Resource<UdpSocket>, address: IpSocketAddress) -> SocketResult<()> {
        let net = self.net;
        self.udp_socket(&retag(&this)).map_err(error)?.bind(net, address.into()).map(drop).map_err(error)
    }

    async fn connect(&mut self, this: Resource<UdpSocket>, peer: IpSocketAddress) -> SocketResult<()> {
        let socket = self.bound_for(&this, peer.into())?;
        socket.lock().peer = Some(peer.into());
        Ok(())
    }

    fn disconnect(&mut self, this: Resource<UdpSocket>) -> SocketResult<()> {
        let peer = self.bound(&retag(&this)).map_err(error)?.lock().peer.take();
        Ok(peer.map(drop).ok_or(ErrorCode::InvalidState)?)
    }

    fn get_local_address(&mut self, this: Resource<UdpSocket>) -> SocketResult<IpSocketAddress> {
        let socket = self.bound(&retag(&this)).map_err(error)?;
        let socket = socket.lock();
        let mut address = socket.socket.local_addr();
        // Connecting selects the source address.
        if let Some(peer) = socket.peer.filter(|_| address.ip().is_unspecified()) {
            address.set_ip(if peer.ip().is_loopback() { peer.ip() } else { self.net.ip() });
        }
        Ok(address.into())
    }

    fn get_remote_address(&mut self, this: Resource<UdpSocket>) -> SocketResult<IpSocketAddress> {
        Ok(SocketAddr::from(P2::remote_address(self, retag(&this)).map_err(error)?).into())
    }

    fn get_address_family(&mut self, this: Resource<UdpSocket>) -> wasmtime::Result<IpAddressFamily> {
        P2::address_family(self, retag(&this)).map(family_from_p2)
    }

    socket_options! { P2, UdpSocket,
        get_unicast_hop_limit = unicast_hop_limit, set_unicast_hop_limit: u8;
        get_receive_buffer_size = receive_buffer_size, set_receive_buffer_size: u64;
        get_send_buffer_size = send_buffer_size, set_send_buffer_size: u64;
    }

    fn drop(&mut self, this: Resource<UdpSocket>) -> wasmtime::Result<()> {
        P2::drop(self, retag_owned(&this))
    }
}

impl<T> HostUdpSocketWithStore<T> for HasSockets {
    async fn send(
        store: &Accessor<T, Self>,
        this: Resource<UdpSocket>,
        data: Vec<u8>,
        peer: Option<IpSocketAddress>,
    ) -> SocketResult<()> {
        let peer = peer.map(SocketAddr::from);
        let (socket, net, _memory) = store.with(|mut store| {
            let mut sockets = store.get();
            let socket = match peer {
                Some(peer) => sockets.bound_for(&this, peer)?,
                None => sockets.bound(&retag(&this)).map_err(|_| ErrorCode::InvalidArgument)?,
            };
            let memory = sockets.budget.reserve(budget::Resource::Memory, data.len() as u64);
            SocketResult::Ok((socket, sockets.net.clone(), memory.map_err(|_| ErrorCode::OutOfMemory)?))
        })?;
        net.wait_for_policies().await;
        let mut socket = socket.lock();
        match (send(&mut socket, data, peer), socket.peer) {
            // As in Linux, the next receive reports that the peer is not listening.
            (Err(P2ErrorCode::ConnectionRefused), Some(peer)) => {
                if socket.waiting.is_empty() {
                    socket.waiting.push_back(Err(coracle_pod_network::Error::ConnectionRefused(peer)));
                    socket.receiver.take().into_iter().for_each(Waker::wake);
                }
                Ok(())
            }
            (sent, _) => sent.map_err(error),
        }
    }

    async fn receive(
        store: &Accessor<T, Self>,
        this: Resource<UdpSocket>,
    ) -> SocketResult<(Vec<u8>, IpSocketAddress)> {
        let socket = store.with(|mut store| store.get().bound(&retag(&this))).map_err(error)?;
        let turn = Arc::clone(&socket.lock().turn);
        let _turn = turn.lock().await;
        let received = poll_fn(|cx| {
            let mut socket = socket.lock();
            socket.receiver = Some(cx.waker().clone());
            ready!(socket.poll(cx));
            socket.waiting.pop_front().map_or(Poll::Pending, Poll::Ready)
        });
        let datagram = received.await.map_err(|failure| error(error_code(&failure)))?;
        Ok((datagram.bytes.into(), datagram.from.into()))
    }
}
