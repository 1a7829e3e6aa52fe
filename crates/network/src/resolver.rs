//! How a pod completes the names that it looks up, as its `/etc/resolv.conf` tells it.

/// Dots from which on a name is first tried as it is, in pods that leave their resolver to the cluster.
const CLUSTER_NDOTS: usize = 5;

/// A pod's resolver, as resolv.conf(5) has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    /// Domains that complete a name, in the order in which they are tried.
    pub searches: Vec<String>,
    /// A name with as many dots is tried as it is before it is completed.
    pub ndots: usize,
}

impl Resolver {
    /// That of the pods of a namespace, unless they say otherwise: services of their own namespace come
    /// first, then all services, then the whole cluster. Without a domain there is nothing to complete.
    pub(crate) fn for_namespace(namespace: &str, domain: &str) -> Self {
        let searches = match domain {
            "" => Vec::new(),
            _ => vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()],
        };
        Self { searches, ndots: CLUSTER_NDOTS }
    }

    /// The absolute names that `name` may mean, in lower case and in their order. A final dot makes it
    /// absolute itself.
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
    fn names_are_completed_as_resolv_conf_says() {
        let own = Resolver { searches: vec!["Example.org.".to_owned(), ".".to_owned()], ndots: 1 };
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
