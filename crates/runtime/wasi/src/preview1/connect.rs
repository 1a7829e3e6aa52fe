//! Opens TCP sockets for core modules. WASI 0.1 cannot, so these functions are Coracle's own. `coracle build` connects
//! Go's standard library to them. For UDP, see [`super::datagrams`]; for the layout of addresses, [`super::address`].
//!
//! | imported from `coracle_sockets` | does |
//! |---|---|
//! | `connect(name, length, port, opened) -> errno` | starts connecting to a host name or address, given as text, and writes a descriptor to `opened`. `poll_oneoff` reports the end of the attempt as `fd_write` |
//! | `connect_from(local, peer, opened) -> errno` | does the same for two addresses |
//! | `connected(fd) -> errno` | returns the result, or `EAGAIN` while in progress. On success the descriptor is a non-blocking socket, like those from `sock_accept`; on failure it is closed |
//! | `listen(local, opened) -> errno` | opens a non-blocking listener for `sock_accept`. It takes over the port of a preopened listener that the module has not used |
//! | `addresses(fd, local, peer) -> errno` | writes the two addresses of a TCP or UDP socket |

use std::net::SocketAddr;
use std::pin::Pin;

use coracle_pod_network::{Error, PodNet, Stream};
use futures::FutureExt as _;
use futures::future::{MaybeDone, maybe_done};
use tokio_util::task::AbortOnDropHandle;

use super::abi::Errno;
use super::address::Address;
use super::descriptors::Descriptor;
use super::sockets::{Connection, ListeningSocket};
use super::{Call, Result};

/// Longest name of a domain, in bytes (RFC 1035).
const NAME_BYTES_MAX: usize = 253;

type Outcome = std::result::Result<Stream, Error>;

/// A connection attempt and then its outcome; aborted on drop.
pub(super) type Connecting = Box<MaybeDone<AbortOnDropHandle<Outcome>>>;

pub(super) fn connect(call: &mut Call<'_>, name: u32, length: u32, port: u32, opened: u32) -> Result<()> {
    let name = call.memory.read_string(name, length, NAME_BYTES_MAX)?;
    let port = u16::try_from(port).ok().filter(|port| *port > 0).ok_or(Errno::Inval)?;
    let attempt = dial(call.guest.net().clone(), name, port);
    start(call, attempt, opened)
}

pub(super) fn connect_from(call: &mut Call<'_>, local: u32, peer: u32, opened: u32) -> Result<()> {
    let local = Address::read(&call.memory, local)?;
    let peer = Address::read(&call.memory, peer)?.peer()?;
    let net = call.guest.net().clone();
    if local.ip.is_none() && local.port == 0 {
        return start(call, async move { net.connect(peer).await }, opened);
    }
    let bound =
        net.bind(local.local_ip(&net, Some(peer)), local.port).map_err(|error| Errno::from(&error))?;
    start(call, bound.connect(peer), opened)
}

pub(super) fn connected(call: &mut Call<'_>, fd: u32) -> Result<()> {
    let connecting = match call.descriptors().get_mut(fd)? {
        Descriptor::Connecting(connecting) => connecting,
        Descriptor::Connection(_) => return Ok(()),
        _ => return Err(Errno::Notsock.into()),
    };
    if connecting.now_or_never().is_none() {
        return Err(Errno::Again.into());
    }
    let outcome = Pin::new(&mut **connecting).take_output().and_then(|joined| joined.ok());

    // Removed before the outcome is checked, so that a failed attempt closes its descriptor.
    call.descriptors().remove(fd)?;
    let stream = outcome.ok_or(Errno::Io)?.map_err(|error| Errno::from(&error))?;
    call.descriptors().replace(fd, Descriptor::Connection(Connection::new(stream, false)));
    Ok(())
}

pub(super) fn listen(call: &mut Call<'_>, local: u32, opened: u32) -> Result<()> {
    let local = Address::read(&call.memory, local)?;
    let preopens = call.guest.state().listen_fds as usize;
    // Preopened listeners follow the three standard streams.
    for (_, descriptor) in call.descriptors().iter_mut().take(3 + preopens) {
        if let Descriptor::Listening(socket) = descriptor {
            socket.release_if_unused(local.port);
        }
    }
    let net = call.guest.net();
    let listening = net.bind(local.local_ip(net, None), local.port).and_then(ListeningSocket::listen);
    let fd =
        call.descriptors().add(Descriptor::Listening(listening.map_err(|error| Errno::from(&error))?))?;
    call.memory.write_u32(opened, fd)
}

pub(super) fn addresses(call: &mut Call<'_>, fd: u32, local: u32, peer: u32) -> Result<()> {
    let (local_address, peer_address) = match call.descriptors().get(fd)? {
        Descriptor::Listening(socket) => (socket.local_addr(), None),
        Descriptor::Connection(connection) => (Some(connection.local), Some(connection.peer)),
        Descriptor::Datagrams(socket) => (Some(socket.local), socket.peer),
        Descriptor::Connecting(_) => return Err(Errno::Notconn.into()),
        _ => return Err(Errno::Notsock.into()),
    };
    Address::write(&mut call.memory, local, local_address)?;
    Address::write(&mut call.memory, peer, peer_address)
}

fn start(
    call: &mut Call<'_>,
    attempt: impl Future<Output = Outcome> + Send + 'static,
    opened: u32,
) -> Result<()> {
    // A task makes progress even while the guest does not poll the socket.
    let connecting = Box::new(maybe_done(AbortOnDropHandle::new(tokio::spawn(attempt))));
    let fd = call.descriptors().add(Descriptor::Connecting(connecting))?;
    call.memory.write_u32(opened, fd)
}

/// Resolves `name` and connects to the first address that accepts.
async fn dial(net: PodNet, name: String, port: u16) -> Outcome {
    let mut last_error = Error::NameNotFound(name.clone());
    for address in net.lookup(&name).await? {
        match net.connect(SocketAddr::new(address, port)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
