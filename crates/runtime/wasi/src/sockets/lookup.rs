//! `wasi:sockets/ip-name-lookup`, using the pod's resolver.

use std::future::{Future, poll_fn};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::vec;

use coracle_pod_network::Error;
use wasmtime::component::Resource;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::sockets::ip_name_lookup::{
    Host, HostResolveAddressStream, ResolveAddressStream,
};
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddress, Network};
use wasmtime_wasi::p2::{DynPollable, Pollable, SocketError, SocketResult};

use super::{Sockets, error_code, retag, retag_owned};

/// Longest name of a domain, in bytes (RFC 1035).
const NAME_BYTES_MAX: usize = 253;

/// A pending or completed lookup.
enum Lookup {
    Pending(Pin<Box<dyn Future<Output = Result<Vec<IpAddr>, Error>> + Send>>),
    Found(vec::IntoIter<IpAddr>),
    Failed(ErrorCode),
}

impl Lookup {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Self::Pending(lookup) = self {
            *self = match lookup.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(addresses)) => Self::Found(addresses.into_iter()),
                Poll::Ready(Err(error)) => Self::Failed(error_code(&error)),
            };
        }
        Poll::Ready(())
    }
}

#[async_trait]
impl Pollable for Lookup {
    async fn ready(&mut self) {
        poll_fn(|cx| self.poll(cx)).await;
    }
}

impl Host for Sockets<'_> {
    fn resolve_addresses(
        &mut self,
        network: Resource<Network>,
        name: String,
    ) -> SocketResult<Resource<ResolveAddressStream>> {
        self.table.get(&network)?;
        if !is_valid_host(&name) {
            return Err(ErrorCode::InvalidArgument.into());
        }
        let net = self.net.clone();
        let lookup = Lookup::Pending(Box::pin(async move { net.lookup(&name).await }));
        Ok(retag_owned(&self.table.push(lookup)?))
    }
}

/// Whether `text` is an IP address or a plausible domain name, including internationalized ones.
pub(super) fn is_valid_host(text: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.parse::<IpAddr>().is_ok() || (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_part)
}

impl HostResolveAddressStream for Sockets<'_> {
    fn resolve_next_address(
        &mut self,
        this: Resource<ResolveAddressStream>,
    ) -> Result<Option<IpAddress>, SocketError> {
        let lookup = self.table.get_mut(&retag::<_, Lookup>(&this))?;
        let _ = lookup.poll(&mut Context::from_waker(Waker::noop()));
        match lookup {
            Lookup::Pending(_) => Err(ErrorCode::WouldBlock.into()),
            Lookup::Found(addresses) => Ok(addresses.next().map(IpAddress::from)),
            Lookup::Failed(code) => Err((*code).into()),
        }
    }

    fn subscribe(&mut self, this: Resource<ResolveAddressStream>) -> wasmtime::Result<Resource<DynPollable>> {
        wasmtime_wasi::p2::subscribe(self.table, retag::<_, Lookup>(&this))
    }

    async fn drop(&mut self, this: Resource<ResolveAddressStream>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Lookup>(&this))?;
        Ok(())
    }
}
