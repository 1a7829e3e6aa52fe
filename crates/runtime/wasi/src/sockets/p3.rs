//! What the sockets of WASI 0.3 share, and its name lookup.

use wasmtime::component::{Accessor, Linker};
use wasmtime_wasi::p2::bindings::sockets::network as p2;
use wasmtime_wasi::p3::bindings::sockets::ip_name_lookup;
use wasmtime_wasi::p3::bindings::sockets::types::{self, ErrorCode, IpAddress, IpAddressFamily};
use wasmtime_wasi::p3::sockets::SocketError;

use super::lookup::is_valid_host;
use super::{HasSockets, Sockets};

pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    sockets: fn(&mut T) -> Sockets<'_>,
) -> wasmtime::Result<()> {
    types::add_to_linker::<T, HasSockets>(linker, sockets)?;
    ip_name_lookup::add_to_linker::<T, HasSockets>(linker, sockets)
}

/// Implements socket options with the methods of WASI 0.2, whose getters have no `get_` prefix.
macro_rules! socket_options {
    ($p2:ident, $socket:ty, $($get:ident = $p2_get:ident, $set:ident: $value:ty;)*) => {$(
        fn $get(&mut self, this: Resource<$socket>) -> SocketResult<$value> {
            $p2::$p2_get(self, retag(&this)).map_err(error)
        }

        fn $set(&mut self, this: Resource<$socket>, value: $value) -> SocketResult<()> {
            $p2::$set(self, retag(&this), value).map_err(error)
        }
    )*};
}
pub(super) use socket_options;

impl types::Host for Sockets<'_> {
    fn convert_error_code(&mut self, error: SocketError) -> wasmtime::Result<ErrorCode> {
        error.downcast()
    }
}

impl ip_name_lookup::Host for Sockets<'_> {}

impl<T> ip_name_lookup::HostWithStore<T> for HasSockets {
    async fn resolve_addresses(
        store: &Accessor<T, Self>,
        name: String,
    ) -> wasmtime::Result<Result<Vec<IpAddress>, ip_name_lookup::ErrorCode>> {
        if !is_valid_host(&name) {
            return Ok(Err(ip_name_lookup::ErrorCode::InvalidArgument));
        }
        let net = store.with(|mut store| store.get().net.clone());
        Ok(match net.lookup(&name).await {
            Ok(addresses) => Ok(addresses.into_iter().map(IpAddress::from).collect()),
            Err(coracle_pod_network::Error::NameNotFound(_)) => {
                Err(ip_name_lookup::ErrorCode::NameUnresolvable)
            }
            Err(_) => Err(ip_name_lookup::ErrorCode::TemporaryResolverFailure),
        })
    }
}

pub(super) fn error(error: impl Into<wasmtime_wasi::p2::SocketError>) -> SocketError {
    error.into().downcast().map_or_else(SocketError::trap, |code| error_code(code).into())
}

fn error_code(code: p2::ErrorCode) -> ErrorCode {
    match code {
        p2::ErrorCode::AccessDenied => ErrorCode::AccessDenied,
        p2::ErrorCode::NotSupported => ErrorCode::NotSupported,
        p2::ErrorCode::InvalidArgument => ErrorCode::InvalidArgument,
        p2::ErrorCode::OutOfMemory | p2::ErrorCode::NewSocketLimit => ErrorCode::OutOfMemory,
        p2::ErrorCode::Timeout => ErrorCode::Timeout,
        p2::ErrorCode::InvalidState => ErrorCode::InvalidState,
        p2::ErrorCode::AddressNotBindable => ErrorCode::AddressNotBindable,
        p2::ErrorCode::AddressInUse => ErrorCode::AddressInUse,
        p2::ErrorCode::RemoteUnreachable => ErrorCode::RemoteUnreachable,
        p2::ErrorCode::ConnectionRefused => ErrorCode::ConnectionRefused,
        p2::ErrorCode::DatagramTooLarge => ErrorCode::DatagramTooLarge,
        _ => ErrorCode::Other(None),
    }
}

pub(super) fn family_to_p2(family: IpAddressFamily) -> p2::IpAddressFamily {
    match family {
        IpAddressFamily::Ipv4 => p2::IpAddressFamily::Ipv4,
        IpAddressFamily::Ipv6 => p2::IpAddressFamily::Ipv6,
    }
}

pub(super) fn family_from_p2(family: p2::IpAddressFamily) -> IpAddressFamily {
    match family {
        p2::IpAddressFamily::Ipv4 => IpAddressFamily::Ipv4,
        p2::IpAddressFamily::Ipv6 => IpAddressFamily::Ipv6,
    }
}
