//! Outgoing connections of core modules. WASI 0.1 has none, so these two functions are Coracle's own; Go programs reach
//! them through the package `wasm-samples/examples/go-dial`.
//!
//! | imported from `coracle_sockets` | does |
//! |---|---|
//! | `connect(name, length, port, opened) -> errno` | starts connecting to a host name or address, given as text, and writes a descriptor to `opened` |
//! | `connected(fd) -> errno` | returns the result, or `EAGAIN` while in progress. On success the descriptor is a non-blocking socket, like those from `sock_accept`; on failure it is closed |

use std::net::SocketAddr;

use coracle_network::{Error, PodNet, Stream};
use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;

use super::abi::Errno;
use super::descriptors::Descriptor;
use super::sockets::Connection;
use super::{Call, Result};

/// Longest name of a domain, in bytes (RFC 1035).
const NAME_BYTES_MAX: usize = 253;

/// A connection attempt in progress; aborted on drop.
pub(super) type Connecting = AbortOnDropHandle<std::result::Result<Stream, Error>>;

/// Resolves `name` and connects to the first address that accepts.
async fn dial(net: PodNet, name: String, port: u16) -> std::result::Result<Stream, Error> {
    let mut last_error = Error::NameNotFound(name.clone());
    for address in net.lookup(&name).await? {
        match net.connect(SocketAddr::new(address, port)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

pub(super) fn connect(call: &mut Call<'_>, name: u32, length: u32, port: u32, opened: u32) -> Result<()> {
    let name = call.memory.read_string(name, length, NAME_BYTES_MAX)?;
    let port = u16::try_from(port).ok().filter(|port| *port > 0).ok_or(Errno::Inval)?;
    let connecting = tokio::spawn(dial(call.guest.net().clone(), name, port));
    let fd = call.descriptors().add(Descriptor::Connecting(AbortOnDropHandle::new(connecting)))?;
    call.memory.write_u32(opened, fd)
}

pub(super) fn connected(call: &mut Call<'_>, fd: u32) -> Result<()> {
    let connecting = match call.descriptors().get_mut(fd)? {
        Descriptor::Connecting(connecting) => connecting,
        Descriptor::Connection(_) => return Ok(()),
        _ => return Err(Errno::Notsock.into()),
    };
    let result = connecting.now_or_never().ok_or(Errno::Again)?;
    call.descriptors().remove(fd)?;
    let stream = result.map_err(|_| Errno::Io)?.map_err(|error| Errno::from(&error))?;
    call.descriptors().replace(fd, Descriptor::Connection(Connection::new(stream, false)));
    Ok(())
}
