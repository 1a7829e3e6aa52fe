//! Restrictions that an application declares for its own sockets, in addition to its NetworkPolicies.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::Error;

type Predicate = dyn Fn(&str, SocketAddr) -> bool + Send + Sync;

/// Decides whether a socket may send to an address.
#[derive(Clone)]
pub struct DestinationFilter(Arc<Predicate>);

impl DestinationFilter {
    /// Creates a filter from a predicate whose first argument is `tcp` or `udp`.
    pub fn new(allows: impl Fn(&str, SocketAddr) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(allows))
    }
}

impl fmt::Debug for DestinationFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DestinationFilter").finish_non_exhaustive()
    }
}

pub(crate) fn check_destination(
    filter: Option<&DestinationFilter>,
    protocol: &str,
    to: SocketAddr,
) -> Result<(), Error> {
    if filter.is_some_and(|DestinationFilter(allows)| !allows(protocol, to)) {
        return Err(Error::AccessDenied { to, reason: "not an allowed outbound host".into() });
    }
    Ok(())
}
