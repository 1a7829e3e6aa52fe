//! The annotations that ingress-nginx applies to every Ingress of a host, whichever of them has the annotation.

use std::collections::{BTreeMap, BTreeSet};

use coracle_host_ownership::nginx::{annotations, boolean};
use coracle_host_ownership::owners::{Claimant, HostOwners};
use coracle_host_ownership::served::HOSTS_MAX;
use k8s_openapi::api::networking::v1::Ingress;

use super::access::{protects_hosts, verifies_backends};
use super::{certificates, covers};
use crate::gateway::ownership::host_name;
use crate::gateway::table::Host;

/// What the Ingresses of one host request for all of its paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct HostSettings {
    /// Whether all paths are case-insensitive regexes.
    pub(super) uses_regex: bool,
    /// Whether the host has unsupported access control, such as client certificates.
    pub(super) is_closed: bool,
    /// Whether the certificates of TLS backends must be verified, which is not supported.
    pub(super) verifies_backends: bool,
    /// Whether a Secret is named for the host's certificate.
    pub(super) has_certificate: bool,
}

/// The settings of all hosts that have any.
#[derive(Debug, Default)]
pub(super) struct Hosts<'a> {
    named: BTreeMap<Host, HostSettings>,
    /// All namespaces share the rules without a host, so each namespace affects only its own.
    by_namespace: BTreeMap<&'a str, HostSettings>,
}

impl<'a> Hosts<'a> {
    /// Records the settings of an Ingress for those of its hosts that its namespace may serve.
    pub(super) fn add(&mut self, ingress: &'a Ingress, hosts: BTreeSet<Host>, owners: &HostOwners) {
        let meta = &ingress.metadata;
        let own = HostSettings {
            uses_regex: annotations(meta).any(|(name, value)| match name {
                "use-regex" => boolean(value) == Some(true),
                "rewrite-target" => !value.is_empty(),
                _ => false,
            }),
            is_closed: protects_hosts(meta),
            verifies_backends: annotations(meta).any(|(name, value)| verifies_backends(name, value)),
            has_certificate: false,
        };
        let certified: BTreeSet<Host> = certificates(ingress).take(HOSTS_MAX).map(|(host, _)| host).collect();
        if own == HostSettings::default() && certified.is_empty() {
            return;
        }
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let is_permitted =
            |host: &Host| owners.check(&host_name(host), Claimant::namespace(namespace)).is_ok();
        for host in hosts.into_iter().filter(is_permitted) {
            let has_certificate = covers(&certified, &host);
            let settings = match host {
                Host::Any => self.by_namespace.entry(namespace).or_default(),
                named => self.named.entry(named).or_default(),
            };
            settings.uses_regex |= own.uses_regex;
            settings.is_closed |= own.is_closed;
            settings.verifies_backends |= own.verifies_backends;
            settings.has_certificate |= has_certificate;
        }
    }

    /// The settings that apply to a namespace's routes for a host.
    pub(super) fn get(&self, host: &Host, namespace: &str) -> HostSettings {
        let settings =
            if *host == Host::Any { self.by_namespace.get(namespace) } else { self.named.get(host) };
        settings.copied().unwrap_or_default()
    }
}
