//! Which namespace may serve a host, or get a certificate for it: the first that claimed it, within the rules
//! that administrators have set on the IngressClass.
//!
//! A Gateway's namespace is a co-owner of the hosts of its routes. Routes of one Gateway therefore never exclude
//! each other, and the precedence rules of the Gateway API decide between them.
//!
//! | name | stands for | also covers |
//! |---|---|---|
//! | `shop.example.com` | a host | |
//! | `*.example.com` | a wildcard host | all subdomains, unless the domain is top-level |
//! | `/app` | a path of Ingress rules without a host | the paths below it, unless it is `/` |
//! | `tls:*.example.com` | the wildcard certificate, while no one owns the wildcard host | |
//! | `*` | the default certificate | |

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::sync::Arc;

use coracle_objects::object::annotation;
use k8s_openapi::api::networking::v1::IngressClass;

use crate::served::{api_hosts, is_our_class};

/// On an IngressClass of ours: the namespaces that may use each domain, such as `example.com=a,b; *=c`. The most
/// specific domain counts, and `*` matches everything else.
pub const DOMAIN_NAMESPACES: &str = "gateway.coracle.dev/domain-namespaces";
/// On an IngressClass of ours: the domains whose hosts several namespaces may serve, separated by commas.
pub const SHARED_DOMAINS: &str = "gateway.coracle.dev/shared-domains";
/// The domain that matches every name, and the name of the default certificate.
pub const ANY: &str = "*";
/// The prefix of a wildcard in `tls.hosts`. Teams often share such a certificate, so it claims no hosts.
pub(crate) const CERTIFICATE: &str = "tls:";

/// Who wants to use a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claimant<'a> {
    /// The namespace of the object.
    pub namespace: &'a str,
    /// The namespace of the Gateway that it is attached to, otherwise its own.
    pub gateway_namespace: &'a str,
}

impl<'a> Claimant<'a> {
    /// An object that is not attached to another namespace's Gateway.
    pub fn namespace(namespace: &'a str) -> Self {
        Self { namespace, gateway_namespace: namespace }
    }
}

/// An object's use of a name. The lesser claim wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim<'a> {
    /// In Unix microseconds.
    pub since: i64,
    /// The namespaces that make the claim.
    pub claimant: Claimant<'a>,
    /// One of the names in the [table above](self).
    pub name: String,
}

/// Why a namespace may not use a name. It does not identify the owner, which may be another tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// See [`DOMAIN_NAMESPACES`].
    #[error("it is restricted to other namespaces by the IngressClass annotation {DOMAIN_NAMESPACES}")]
    Restricted,
    /// The name is the API host, or a wildcard certificate would be valid for it.
    #[error("it is reserved for the cluster's API and console")]
    Reserved,
    /// Another namespace was first.
    #[error(
        "another namespace uses it; an administrator can allow that with the IngressClass annotation {SHARED_DOMAINS}"
    )]
    Taken,
}

/// The owners of all names. The default permits everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostOwners {
    /// The hosts that belong to the servers.
    reserved: BTreeSet<String>,
    restricted: BTreeMap<String, BTreeSet<String>>,
    shared: BTreeSet<String>,
    /// The namespace and the Gateway's namespace of each name's first valid claim.
    owners: BTreeMap<String, [String; 2]>,
    /// The first namespace with a certificate for each wildcard.
    certificates: BTreeMap<String, String>,
    /// The owned and restricted names directly below each domain.
    children: BTreeMap<String, Vec<String>>,
}

impl HostOwners {
    /// Grants claims in the order in which they were made.
    pub(crate) fn new(classes: &[Arc<IngressClass>], mut claims: Vec<Claim<'_>>) -> Self {
        let mut all = Self { reserved: api_hosts(classes), ..Self::default() };
        for class in classes.iter().filter(|class| is_our_class(class)) {
            let value = |key| annotation(&class.metadata, key).unwrap_or_default();
            all.shared.extend(words(value(SHARED_DOMAINS)));
            for rule in value(DOMAIN_NAMESPACES).split([';', '\n']) {
                // An incomplete rule permits no namespace.
                let (domains, namespaces) = rule.split_once('=').unwrap_or((rule, ""));
                words(domains)
                    .for_each(|domain| all.restricted.entry(domain).or_default().extend(words(namespaces)));
            }
        }
        claims.sort();
        for Claim { claimant, name, .. } in claims {
            if let Some(host) = name.strip_prefix(CERTIFICATE) {
                if all.check(host, claimant).is_ok() {
                    all.certificates.entry(host.to_owned()).or_insert_with(|| claimant.namespace.to_owned());
                }
            } else if !all.owners.contains_key(&name) && all.check(&name, claimant).is_ok() {
                all.owners.insert(name, [claimant.namespace, claimant.gateway_namespace].map(str::to_owned));
            }
        }
        for name in all.owners.keys().chain(all.restricted.keys()) {
            if let Some((_, domain)) = name.split_once('.') {
                all.children.entry(domain.to_owned()).or_default().push(name.clone());
            }
        }
        all
    }

    /// Reserves the API host even if no IngressClass names it.
    pub fn reserve(&mut self, api_host: String) {
        self.reserved.insert(api_host);
    }

    /// Checks that a name may be served. The empty name stands for all hosts, and is never owned.
    ///
    /// # Errors
    /// [`Denial`].
    pub fn check(&self, name: &str, claimant: Claimant<'_>) -> Result<(), Denial> {
        if self.reserved.contains(name) {
            return Err(Denial::Reserved);
        }
        if !self.is_allowed(name, claimant.namespace) {
            return Err(Denial::Restricted);
        }
        // A wildcard does not cover the domains that are assigned to others.
        let mut owners = covering(name).filter_map(|name| self.owners.get(&name));
        let owner = owners.find(|[namespace, _]| self.is_allowed(name, namespace));
        let is_party = |owner: &String| owner == claimant.namespace || owner == claimant.gateway_namespace;
        let is_permitted = owner.is_none_or(|owner| owner.iter().any(is_party))
            || domains(name).any(|domain| self.shared.contains(domain));
        if is_permitted { Ok(()) } else { Err(Denial::Taken) }
    }

    /// Checks that a namespace may have a certificate for a host. A wildcard certificate is also valid for the
    /// hosts below it, so the namespace must be permitted to use those.
    ///
    /// # Errors
    /// [`Denial`].
    pub fn check_certificate(&self, host: &str, namespace: &str) -> Result<(), Denial> {
        let claimant = Claimant::namespace(namespace);
        self.check(host, claimant)?;
        let Some(domain) = host.strip_prefix("*.") else { return Ok(()) };
        let is_covered = |name: &String| name.split_once('.').is_some_and(|(_, parent)| parent == domain);
        if self.reserved.iter().any(is_covered) {
            return Err(Denial::Reserved);
        }
        if self.has_other_certificate(host, namespace) {
            return Err(Denial::Taken);
        }
        self.children.get(domain).into_iter().flatten().try_for_each(|name| self.check(name, claimant))
    }

    /// Whether another namespace was first with a certificate for a wildcard that no one serves.
    pub fn has_other_certificate(&self, name: &str, namespace: &str) -> bool {
        self.certificates.get(name).is_some_and(|first| first != namespace)
            && !self.owners.contains_key(name)
            && !domains(name).any(|domain| self.shared.contains(domain))
    }

    fn is_allowed(&self, name: &str, namespace: &str) -> bool {
        domains(name)
            .find_map(|domain| self.restricted.get(domain))
            .is_none_or(|namespaces| namespaces.contains(namespace))
    }
}

/// The name of a path in a rule without a host.
pub fn path_name(path: &str) -> String {
    // Bounds the number and the size of the names that cover it.
    const SEGMENTS_MAX: usize = 16;
    let segments: Vec<&str> = path.trim_matches('/').split('/').take(SEGMENTS_MAX).collect();
    format!("/{}", segments.join("/"))
}

/// The name itself, then those that cover it, the nearest first.
fn covering(name: &str) -> impl Iterator<Item = String> {
    let parent = |name: &String| match name.rsplit_once('/') {
        Some((parent, _)) => (!parent.is_empty()).then(|| parent.to_owned()),
        None => {
            let (_, domain) = name.strip_prefix("*.").unwrap_or(name).split_once('.')?;
            domain.contains('.').then(|| format!("*.{domain}"))
        }
    };
    successors(Some(name.to_owned()), parent)
}

/// The domains that a name belongs to, the most specific first.
fn domains(name: &str) -> impl Iterator<Item = &str> {
    let host = Some(name.strip_prefix("*.").unwrap_or(name)).filter(|name| !name.starts_with('/'));
    successors(host, |host| Some(host.split_once('.')?.1)).chain([ANY])
}

/// The domains or namespaces in a list. `*.example.com` means the same as `example.com`.
fn words(list: &str) -> impl Iterator<Item = String> {
    let words = list
        .split(|character: char| character == ',' || character.is_whitespace())
        .filter(|word| !word.is_empty());
    words.map(|word| word.strip_prefix("*.").unwrap_or(word).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use coracle_objects::gateway::{API_HOST, CONTROLLER};
    use serde_json::json;

    use super::Denial::{Reserved, Restricted, Taken};
    use super::*;

    /// Claims are `namespace:name` or `namespace+gateway:name`, the oldest first.
    fn owners(claims: &str, restricted: &str, shared: &str) -> HostOwners {
        let metadata = json!({"annotations": {DOMAIN_NAMESPACES: restricted, SHARED_DOMAINS: shared, API_HOST: "api.r.test"}});
        let class = serde_json::from_value(json!({"metadata": metadata, "spec": {"controller": CONTROLLER}}));
        let claims = (0..).zip(claims.split(' ')).map(|(since, text)| {
            let (claimant, name) = parse(text);
            Claim { since, claimant, name: name.to_owned() }
        });
        HostOwners::new(&[Arc::new(class.unwrap())], claims.collect())
    }

    fn parse(text: &str) -> (Claimant<'_>, &str) {
        let (who, name) = text.split_once(':').unwrap();
        let (namespace, gateway_namespace) = who.split_once('+').unwrap_or((who, who));
        (Claimant { namespace, gateway_namespace }, name)
    }

    #[test]
    fn the_first_namespace_keeps_a_host_unless_administrators_decide_otherwise() {
        for (claims, restricted, shared, expected) in [
            ("b:x.test b:x.test", "", "", Ok(())),
            ("b:x.test a:x.test", "", "", Err(Taken)),
            ("b:*.x.test a:w.x.test", "", "", Err(Taken)),
            ("b:*.x.test a:*.w.x.test", "", "", Err(Taken)),
            ("b:w.x.test a:*.x.test b:w.x.test", "", "", Ok(())),
            ("b:*.test a:x.test", "", "", Ok(())),
            ("b:/app a:/app/login", "", "", Err(Taken)),
            ("b:/ a:/app", "", "", Ok(())),
            ("b+g:x.test a+g:x.test", "", "", Ok(())),
            ("b:x.test b+g:x.test", "", "", Ok(())),
            ("b:x.test a+g:x.test", "", "", Err(Taken)),
            ("b+g:x.test a:x.test", "", "", Err(Taken)),
            ("b:w.x.test a:w.x.test", "", "y.test, x.test", Ok(())),
            ("a:w.x.test", "x.test=b,c", "", Err(Restricted)),
            ("a+b:w.x.test", "x.test=b", "*", Err(Restricted)),
            ("a:w.x.test b:w.x.test", "x.test=b", "", Ok(())),
            ("b:*.x.test a:w.x.test", "x.test=b; w.x.test=a", "", Ok(())),
            ("a:/app", "x.test=a; *=b", "", Err(Restricted)),
            ("a:x.test", "x.test", "", Err(Restricted)),
        ] {
            let (claimant, name) = parse(claims.rsplit(' ').next().unwrap());
            assert_eq!(owners(claims, restricted, shared).check(name, claimant), expected, "{claims}");
        }
    }

    // Threat model: API host
    #[test]
    fn no_namespace_gets_the_api_host_or_a_certificate_for_it() {
        let owners = owners("a:api.r.test a:*.r.test", "api.r.test=a", "*");
        assert_eq!(owners.check("api.r.test", Claimant::namespace("a")), Err(Reserved));
        assert_eq!(owners.check_certificate("api.r.test", "a"), Err(Reserved));
        assert_eq!(owners.check_certificate("*.r.test", "a"), Err(Reserved));
        assert_eq!(owners.check_certificate("*.w.r.test", "a"), Ok(()));
    }

    #[test]
    fn wildcard_certificates_must_not_cover_hosts_of_others() {
        let owners = owners("b:w.x.test a:*.x.test a:w.y.test", "w.z.test=b", "");
        assert_eq!(owners.check_certificate("*.x.test", "a"), Err(Taken));
        assert_eq!(owners.check_certificate("*.z.test", "a"), Err(Restricted));
        assert_eq!(owners.check_certificate("*.y.test", "a"), Ok(()));
    }
}
