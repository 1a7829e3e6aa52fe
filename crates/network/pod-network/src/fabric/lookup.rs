//! Name resolution for pods: their own hostnames, cluster names, and external names where egress and
//! NetworkPolicies allow it.

use std::collections::HashSet;
use std::net::ToSocketAddrs as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use coracle_util::fair::Turns;
use futures::future::OptionFuture;

use super::Fabric;
use crate::egress::{HOST_ADDRESS, HOST_NAME};
use crate::error::Error;
use crate::names::{Answer, Resolution};
use crate::pod::Pod;
use crate::resolver::Resolver;

/// How long a name outside of the cluster may take to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a DNS name, including the trailing dot.
const NAME_BYTES_MAX: usize = 254;

/// Limits the external lookups of this process and of each namespace. Each occupies a blocking thread, and further
/// ones wait.
static LOOKUPS: LazyLock<Turns> = LazyLock::new(|| Turns::new(128, 48));

/// The addresses of a name, or `None` if it does not exist.
type Found = Result<Option<Vec<IpAddr>>, Error>;

impl Fabric {
    pub(crate) async fn lookup_from(&self, pod: &Pod, name: &str) -> Result<Vec<IpAddr>, Error> {
        if pod.ports.is_closed() {
            return Err(Error::Detached);
        }
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let unknown = || Error::NameNotFound(name.to_owned());
        let bare = name.strip_suffix('.').unwrap_or(name);
        if bare.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(unknown());
        }
        if bare.eq_ignore_ascii_case("localhost") {
            return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
        }
        let mut own_names = pod.spec.other_hostnames.iter().chain([&pod.spec.hostname]);
        if own_names.any(|own| own.eq_ignore_ascii_case(bare)) {
            return Ok(vec![pod.ip]);
        }
        let named = pod.spec.aliases.iter().filter(|(alias, _)| alias.eq_ignore_ascii_case(bare));
        let aliased: Vec<IpAddr> = named.map(|(_, address)| *address).collect();
        if !aliased.is_empty() {
            return Ok(aliased);
        }
        // Checked before the search domains, whose lookups would stall on an offline node.
        if bare.eq_ignore_ascii_case(HOST_NAME) {
            return Ok(vec![HOST_ADDRESS]);
        }
        let routes = self.routes();
        let candidates = match &pod.spec.resolver {
            Some(resolver) => resolver.candidates(name),
            None => Resolver::for_namespace(&pod.spec.namespace, routes.names.domain()).candidates(name),
        };
        let mut failure = None;
        for candidate in candidates {
            match self.resolve(Some(pod), candidate).await {
                Ok(Some(addresses)) => return Ok(addresses),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(unknown))
    }

    /// Resolves a fully qualified name to a random one of its addresses, preferring IPv4.
    pub(super) async fn lookup_for_node(&self, name: &str) -> Result<IpAddr, Error> {
        if let Ok(address) = name.parse() {
            return Ok(address);
        }
        let routes = self.routes();
        let bare = name.trim_end_matches('.').to_ascii_lowercase();
        let full = if bare.ends_with(".svc") { format!("{bare}.{}", routes.names.domain()) } else { bare };
        let found = self.resolve(None, full).await?.unwrap_or_default();
        let chosen = found.into_iter().min_by_key(|address| (address.is_ipv6(), rand::random::<u32>()));
        chosen.ok_or_else(|| Error::NameNotFound(name.to_owned()))
    }

    /// Resolves a name with the search domains of a pod in the `default` namespace. IPv4 addresses come first.
    pub(super) async fn lookup_for_host(&self, name: &str) -> Result<Vec<IpAddr>, Error> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let routes = self.routes();
        for candidate in Resolver::for_namespace("default", routes.names.domain()).candidates(name) {
            if let Some(mut addresses) = self.resolve(None, candidate).await? {
                addresses.sort_by_key(IpAddr::is_ipv6);
                return Ok(addresses);
            }
        }
        Err(Error::NameNotFound(name.to_owned()))
    }

    /// Resolves a fully qualified name, following aliases and looking up external names.
    async fn resolve(&self, pod: Option<&Pod>, name: String) -> Found {
        self.hold_while(|| self.record_lookup(&name)).await;
        let routes = self.routes();
        let Resolution { mut aliases, answer } = routes.names.resolve(&name);
        match answer {
            Answer::Hosts(hosts) => {
                let mut seen = HashSet::new();
                let addresses = hosts.iter().map(|host| host.address).filter(|address| seen.insert(*address));
                Ok(Some(addresses.collect()).filter(|addresses: &Vec<IpAddr>| !addresses.is_empty()))
            }
            Answer::NxDomain => Ok(None),
            Answer::External => self.lookup_external(pod, aliases.pop().unwrap_or(name)).await,
        }
    }

    async fn lookup_external(&self, pod: Option<&Pod>, name: String) -> Found {
        if !self.inner.config.egress.resolves_names() {
            return Ok(None);
        }
        if let Some(pod) = pod
            && !self.allows_external_dns(pod).await
        {
            return Ok(None);
        }
        let lookup = async {
            // `getaddrinfo` cannot be canceled, so the job itself holds the permits.
            let own =
                OptionFuture::from(pod.map(|pod| Arc::clone(&pod.lookup_permits).acquire_owned())).await;
            let shared = LOOKUPS.wait(pod.map_or("", |pod| &pod.spec.namespace)).await;
            let name = name.clone();
            let found = self.inner.runtime.spawn_blocking(move || {
                let _permits = (own, shared);
                (name.as_str(), 0).to_socket_addrs()
            });
            Some(found.await.ok()?.ok()?.map(|address| address.ip()))
        };
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
        let found = found.map_err(|_| Error::LookupTimedOut(name))?.into_iter().flatten();
        let usable: Vec<IpAddr> =
            found.filter(|address| coracle_dialer::forbidden_reason(*address).is_none()).collect();
        Ok((!usable.is_empty()).then_some(usable))
    }
}
