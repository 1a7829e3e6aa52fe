//! Name resolution for pods: their own hostnames, cluster names, and external names where egress and
//! NetworkPolicies allow it.

use std::collections::HashSet;
use std::net::ToSocketAddrs as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use coracle_util::fair::Turns;
use futures::future::OptionFuture;

use super::Fabric;
use crate::dns::UpstreamQuery;
use crate::egress::{HOST_ADDRESS, HOST_NAME};
use crate::error::Error;
use crate::names::{Answer, Resolution};
use crate::pod::Pod;
use crate::proxied_names::{is_host_name, is_public_name};
use crate::resolver::Resolver;

/// How long a name outside of the cluster may take to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a name that the node's proxy can resolve instead. Sites with a proxy often drop DNS queries. The
/// name itself gets this long, and so do all of its search domains together.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a DNS name, including the trailing dot.
const NAME_BYTES_MAX: usize = 254;

/// Limits the external lookups of this process and of each namespace. Each occupies a blocking thread, and further
/// ones wait.
static LOOKUPS: LazyLock<Turns> = LazyLock::new(|| Turns::new(128, 48));

/// The addresses of a name, or `None` if it does not exist.
type Found = Result<Option<Vec<IpAddr>>, Error>;

/// One lookup of a name that may be external.
struct Attempt {
    timeout: Duration,
    /// Whether the node's resolver was asked.
    was_queried: bool,
}

impl Attempt {
    fn new(timeout: Duration) -> Self {
        Self { timeout, was_queried: false }
    }
}

impl Fabric {
    /// Tries the `candidates` for a name in the cluster's names, and with the node's resolver.
    pub(crate) async fn lookup_on_node(
        &self,
        pod: &Pod,
        name: &str,
        candidates: &[String],
    ) -> Result<Vec<IpAddr>, Error> {
        let bare = name.strip_suffix('.').unwrap_or(name);
        let routes = self.routes();
        let proxied_timeout = self.name_for_proxy(pod, bare, candidates).map(|name| {
            let is_unresolved = pod.proxied_names.lock().is_unresolved(&name, Instant::now());
            if is_unresolved { Duration::ZERO } else { PROXIED_LOOKUP_TIMEOUT }
        });

        let mut search_timeout = proxied_timeout;
        let mut queried_at = None;
        let mut failure = None;
        let mut is_forbidden = false;
        for candidate in candidates {
            let is_alias = !routes.names.resolve(candidate).aliases.is_empty();
            let is_name_itself = is_alias || candidate.eq_ignore_ascii_case(bare);
            let timeout = if is_name_itself { proxied_timeout } else { search_timeout };
            let mut attempt = Attempt::new(timeout.unwrap_or(LOOKUP_TIMEOUT));
            let start = Instant::now();
            let found = self.resolve(Some(pod), candidate.clone(), &mut attempt).await;
            if !is_name_itself {
                search_timeout = search_timeout.map(|left| left.saturating_sub(start.elapsed()));
            } else if attempt.was_queried {
                queried_at = Some(Instant::now());
            }
            match found {
                Ok(Some(addresses)) => return Ok(addresses),
                Ok(None) => {}
                Err(Error::NameNotFound(_)) => is_forbidden = true,
                Err(error) => failure = Some(error),
            }
        }

        // The lookups may have loaded a Service, so the name is determined again.
        if !is_forbidden
            && let Some(name) = self.name_for_proxy(pod, bare, candidates)
            && self.allows_external_dns(pod).await
        {
            return Ok(vec![pod.proxied_names.lock().insert_unresolved(&name, queried_at)]);
        }
        Err(failure.unwrap_or_else(|| Error::NameNotFound(name.to_owned())))
    }

    /// Resolves a pod's DNS query like a lookup if connections to its name use the node's proxy.
    pub(super) async fn lookup_for_proxy(&self, pod: &Pod, query: &UpstreamQuery) -> Option<Vec<IpAddr>> {
        if !self.inner.config.proxies.is_configured() {
            return None;
        }
        let name = query.address_name()?;
        self.name_for_proxy(pod, &name, std::slice::from_ref(&name))?;

        // A placeholder for `example.com.SEARCH_DOMAIN` would keep the client from trying `example.com`.
        let mut searches = pod.spec.resolver.iter().flat_map(|resolver| &resolver.searches);
        let is_expanded = searches.any(|domain| {
            let suffix = format!(".{}", domain.trim_matches('.').to_ascii_lowercase());
            name.strip_suffix(&suffix).is_some_and(|rest| rest.contains('.'))
        });
        if is_expanded {
            return None;
        }
        if let Some(addresses) = lookup_without_dns(pod, &name).ok()? {
            return Some(addresses);
        }
        self.lookup_on_node(pod, &name, std::slice::from_ref(&name)).await.ok()
    }

    /// The name that the node's proxy can resolve if the node cannot.
    fn name_for_proxy(&self, pod: &Pod, name: &str, candidates: &[String]) -> Option<String> {
        if !self.inner.config.proxies.is_configured() {
            return None;
        }
        let external = self.external_name(name, candidates)?;
        // A client would keep the placeholder after the cluster name has been created.
        if external.eq_ignore_ascii_case(name)
            && self.routes().names.is_short_name(&pod.spec.namespace, &external)
        {
            return None;
        }
        let has_proxy =
            self.proxy_for(&external, false).is_some() || self.proxy_for(&external, true).is_some();
        (has_proxy && is_public_name(&external)).then_some(external)
    }

    /// The name outside of the cluster that `name` stands for: the target of an ExternalName Service, or itself.
    fn external_name(&self, name: &str, candidates: &[String]) -> Option<String> {
        let routes = self.routes();
        let name = name.to_ascii_lowercase();
        let mut is_external = false;
        for candidate in candidates {
            match routes.names.resolve(candidate) {
                Resolution { answer: Answer::External, mut aliases } => match aliases.pop() {
                    Some(alias) => return Some(alias),
                    None => is_external |= *candidate == name,
                },
                // A Service without endpoints has this name.
                Resolution { answer: Answer::Hosts(_), .. } => return None,
                Resolution { answer: Answer::NxDomain, .. } => {}
            }
        }
        is_external.then_some(name)
    }

    /// Resolves a fully qualified name to a random one of its addresses, preferring IPv4.
    pub(super) async fn lookup_for_node(&self, name: &str) -> Result<IpAddr, Error> {
        if let Ok(address) = name.parse() {
            return Ok(address);
        }
        let routes = self.routes();
        let bare = name.trim_end_matches('.').to_ascii_lowercase();
        let full = if bare.ends_with(".svc") { format!("{bare}.{}", routes.names.domain()) } else { bare };
        let found = self.resolve(None, full, &mut Attempt::new(LOOKUP_TIMEOUT)).await?.unwrap_or_default();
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
            let mut attempt = Attempt::new(LOOKUP_TIMEOUT);
            if let Some(mut addresses) = self.resolve(None, candidate, &mut attempt).await? {
                addresses.sort_by_key(IpAddr::is_ipv6);
                return Ok(addresses);
            }
        }
        Err(Error::NameNotFound(name.to_owned()))
    }

    /// Resolves a fully qualified name, following aliases and looking up external names. Fails with
    /// [`Error::NameNotFound`] if a name has only addresses that pods may not reach.
    async fn resolve(&self, pod: Option<&Pod>, name: String, attempt: &mut Attempt) -> Found {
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
            Answer::External => self.lookup_external(pod, aliases.pop().unwrap_or(name), attempt).await,
        }
    }

    async fn lookup_external(&self, pod: Option<&Pod>, name: String, attempt: &mut Attempt) -> Found {
        if !self.inner.config.egress.resolves_names() {
            return Ok(None);
        }
        if let Some(pod) = pod
            && !self.allows_external_dns(pod).await
        {
            return Ok(None);
        }
        let timeout = attempt.timeout;
        if timeout.is_zero() {
            return Err(Error::LookupTimedOut(name));
        }

        let lookup = async {
            // `getaddrinfo` cannot be canceled, so the job itself holds the permits.
            let own =
                OptionFuture::from(pod.map(|pod| Arc::clone(&pod.lookup_permits).acquire_owned())).await;
            let shared = LOOKUPS.wait(pod.map_or("", |pod| &pod.spec.namespace)).await;
            attempt.was_queried = true;
            let name = name.clone();
            let found = self.inner.runtime.spawn_blocking(move || {
                let _permits = (own, shared);
                (name.as_str(), 0).to_socket_addrs()
            });
            Some(found.await.ok()?.ok()?.map(|address| address.ip()))
        };
        let found = tokio::time::timeout(timeout, lookup).await;
        let found = found.map_err(|_| Error::LookupTimedOut(name.clone()))?.into_iter().flatten();
        let (usable, forbidden): (Vec<IpAddr>, Vec<IpAddr>) =
            found.partition(|address| coracle_dialer::forbidden_reason(*address).is_none());
        if usable.is_empty() {
            return if forbidden.is_empty() { Ok(None) } else { Err(Error::NameNotFound(name)) };
        }

        // Given the name, a proxy could choose one of the forbidden addresses.
        if let Some(pod) = pod
            && self.inner.config.proxies.is_configured()
            && forbidden.is_empty()
            && is_host_name(&name)
        {
            pod.proxied_names.lock().insert(&name, &usable);
        }
        Ok(Some(usable))
    }
}

/// Resolves addresses and the names in a pod's hosts file. Returns `None` for any other valid name.
pub(crate) fn lookup_without_dns(pod: &Pod, name: &str) -> Found {
    if pod.ports.is_closed() {
        return Err(Error::Detached);
    }
    if let Ok(address) = name.parse() {
        return Ok(Some(vec![address]));
    }
    let bare = name.strip_suffix('.').unwrap_or(name);
    if bare.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(Error::NameNotFound(name.to_owned()));
    }
    if bare.eq_ignore_ascii_case("localhost") {
        return Ok(Some(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]));
    }
    let mut own_names = pod.spec.other_hostnames.iter().chain([&pod.spec.hostname]);
    if own_names.any(|own| own.eq_ignore_ascii_case(bare)) {
        return Ok(Some(vec![pod.ip]));
    }
    let named = pod.spec.aliases.iter().filter(|(alias, _)| alias.eq_ignore_ascii_case(bare));
    let aliased: Vec<IpAddr> = named.map(|(_, address)| *address).collect();
    if !aliased.is_empty() {
        return Ok(Some(aliased));
    }
    // Checked before the search domains, whose lookups would stall on an offline node.
    Ok(bare.eq_ignore_ascii_case(HOST_NAME).then(|| vec![HOST_ADDRESS]))
}
