//! Search domain expansion and nameservers, as configured by a pod's `/etc/resolv.conf`.

use std::net::IpAddr;

/// The `ndots` of pods that use the cluster's default DNS settings.
const CLUSTER_NDOTS: usize = 5;

/// A pod's resolver settings; see resolv.conf(5).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resolver {
    /// Search domains, in the order they are tried.
    pub searches: Vec<String>,
    /// A name with at least this many dots is tried as is before the search domains.
    pub ndots: usize,
    /// The pod's custom nameservers, in the order they are tried.
    pub nameservers: Vec<IpAddr>,
    /// Whether those are the only nameservers. Otherwise, they get the external names that the node fails to resolve.
    pub is_exclusive: bool,
}

impl Resolver {
    /// The default for pods in `namespace`: search that namespace's Services, then all Services, then the
    /// cluster domain. With an empty `domain` there are no search domains.
    pub(crate) fn for_namespace(namespace: &str, domain: &str) -> Self {
        let searches = match domain {
            "" => Vec::new(),
            _ => vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()],
        };
        Self { searches, ndots: CLUSTER_NDOTS, ..Self::default() }
    }

    /// The fully qualified names to try for `name`, in order and in lower case. A trailing dot disables the
    /// search.
    pub(crate) fn candidates(&self, name: &str) -> Vec<String> {
        let name = name.to_ascii_lowercase();
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.searches.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase());
        let domains = domains.filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let comes_first = name.matches('.').count() >= self.ndots;
        names.insert(if comes_first { 0 } else { names.len() }, name);
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_search_domains_and_ndots() {
        let own = Resolver {
            searches: vec!["Example.org.".to_owned(), ".".to_owned()],
            ndots: 1,
            ..Resolver::default()
        };
        let cluster = Resolver::for_namespace("ns", "local");
        let cases = [
            (&own, "db", "db.example.org db"),
            (&own, "DB.a", "db.a db.a.example.org"),
            (&own, "db.", "db"),
            (&cluster, "db", "db.ns.svc.local db.svc.local db.local db"),
            (
                &cluster,
                "1.2.3.4.5.6",
                "1.2.3.4.5.6 1.2.3.4.5.6.ns.svc.local 1.2.3.4.5.6.svc.local 1.2.3.4.5.6.local",
            ),
            (&Resolver::for_namespace("ns", ""), "db", "db"),
        ];
        for (resolver, name, expected) in cases {
            assert_eq!(resolver.candidates(name).join(" "), expected, "{name}");
        }
    }
}
