//! Builds resource records for the cluster's names.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::message::Response;
use crate::names::{Answer, Host, Names, VERSION_LABEL};

/// TTL of records, in seconds.
const TTL_S: u32 = 30;
/// TTL of the schema version's TXT record.
const VERSION_TTL_S: u32 = 28_800;
/// The implemented version of the Kubernetes DNS specification.
const VERSION: &str = "1.1.0";
/// The SOA's refresh, retry and expire values, in seconds. There are no secondaries to use them.
const SOA_TIMERS_S: (i32, i32, i32) = (7200, 1800, 86_400);
/// Labels in a Service's or pod's name, not counting the cluster domain.
const SERVICE_LABELS: usize = 3;

/// Whether any host has an address of the given record type (A or AAAA).
pub(super) fn has_address(record_type: RecordType, hosts: &[Host<'_>]) -> bool {
    hosts.iter().any(|host| matches_family(record_type, host.address))
}

impl Response {
    /// Adds a cluster name's records of the given type.
    pub(super) fn add_hosts(
        &mut self,
        name: &Name,
        record_type: RecordType,
        hosts: &[Host<'_>],
        names: &Names,
    ) {
        let is_zone = name.iter().count() == domain_label_count(names);
        let is_version = || name.iter().next().is_some_and(|label| label.eq_ignore_ascii_case(VERSION_LABEL));
        match record_type {
            RecordType::A | RecordType::AAAA => self.add_addresses(name, record_type, hosts),
            RecordType::SRV => self.add_srv(name, hosts, names),
            RecordType::SOA if is_zone => self.add_answers(soa_record(name, names)),
            RecordType::NS if is_zone => self.add_ns(name, names),
            RecordType::TXT if hosts.is_empty() && is_version() => {
                let text = TXT::try_from(VERSION.to_owned()).ok();
                self.add_answers(
                    text.map(|text| Record::from_rdata(name.clone(), VERSION_TTL_S, RData::TXT(text))),
                );
            }
            _ => {}
        }
    }

    /// Adds one A or AAAA record per distinct address. The order rotates between queries, for clients that
    /// only use the first.
    pub(super) fn add_addresses(&mut self, name: &Name, record_type: RecordType, hosts: &[Host<'_>]) {
        self.add_ips(name, record_type, hosts.iter().map(|host| host.address).collect());
    }

    /// Like [`Self::add_addresses`], for addresses that belong to no host of the cluster.
    pub(super) fn add_ips(&mut self, name: &Name, record_type: RecordType, mut addresses: Vec<IpAddr>) {
        let mut seen = HashSet::new();
        addresses.retain(|address| matches_family(record_type, *address) && seen.insert(*address));
        let first = usize::from(self.id()).checked_rem(addresses.len()).unwrap_or_default();
        addresses.rotate_left(first);
        addresses.truncate(self.records_max());
        self.add_answers(addresses.into_iter().map(|address| record(name, address.into())));
    }

    /// Adds SRV records for the hosts' ports, with their addresses as additional records.
    fn add_srv(&mut self, name: &Name, hosts: &[Host<'_>], names: &Names) {
        let rewritten = names.custom.rewrite(name.to_lowercase().to_ascii().trim_end_matches('.'));
        let rewritten = rewritten.as_deref().and_then(fqdn);
        let service = rewritten.as_ref().unwrap_or(name).trim_to(SERVICE_LABELS + domain_label_count(names));
        let weight = u16::try_from(100 / hosts.len().max(1)).unwrap_or_default().max(1);
        let mut seen = HashSet::new();
        let mut located = HashSet::new();
        for host in hosts.iter().filter(|host| host.port != 0).take(self.records_max()) {
            let label = host.label();
            let target =
                label.as_ref().map_or(Ok(service.clone()), |label| service.prepend_label(label.as_bytes()));
            // Skip a target whose name would be too long.
            let Ok(target) = target else { continue };
            if located.insert((label.clone(), host.address)) {
                self.add_additionals([record(&target, host.address.into())]);
            }
            if seen.insert((label, host.port)) {
                self.add_answers([record(name, RData::SRV(SRV::new(0, weight, host.port, target)))]);
            }
        }
    }

    /// Adds the cluster zone's NS record, which points to this server.
    fn add_ns(&mut self, zone: &Name, names: &Names) {
        let Some((text, server)) = names.dns_service_name().and_then(|text| Some((fqdn(&text)?, text)))
        else {
            return;
        };
        self.add_answers([record(zone, RData::NS(NS(text.clone())))]);
        if let Answer::Hosts(hosts) = names.resolve(&server).answer {
            let addresses: HashSet<IpAddr> = hosts.iter().map(|host| host.address).collect();
            self.add_additionals(addresses.into_iter().map(|address| record(&text, address.into())));
        }
    }

    /// Adds PTR records for a reverse lookup.
    pub(super) fn add_ptr(&mut self, name: &Name, targets: &[String]) {
        let targets = targets.iter().take(self.records_max()).filter_map(|target| fqdn(target));
        self.add_answers(targets.map(|target| record(name, RData::PTR(PTR(target)))).collect::<Vec<_>>());
    }

    /// Adds a CNAME chain starting at `name` and returns its final target. Adds nothing and returns `None` if
    /// an alias is not a valid name.
    pub(super) fn add_cname_chain(&mut self, name: &Name, aliases: &[String]) -> Option<Name> {
        let mut chain = Vec::new();
        let mut end = name.clone();
        for alias in aliases {
            let target = fqdn(alias)?;
            chain.push(record(&end, RData::CNAME(CNAME(target.clone()))));
            end = target;
        }
        self.add_answers(chain);
        Some(end)
    }

    /// Adds the SOA record that lets clients cache a negative response.
    pub(super) fn add_negative_soa(&mut self, name: &Name, names: &Names) {
        self.add_authorities(soa_record(&name.trim_to(domain_label_count(names)), names));
    }
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL_S, data)
}

fn matches_family(record_type: RecordType, address: IpAddr) -> bool {
    record_type == if address.is_ipv4() { RecordType::A } else { RecordType::AAAA }
}

/// The number of labels in the cluster domain.
fn domain_label_count(names: &Names) -> usize {
    names.domain().split('.').count()
}

/// Parses a fully qualified name given without its trailing dot.
fn fqdn(text: &str) -> Option<Name> {
    Name::from_ascii(format!("{text}.")).ok()
}

/// The SOA record of the cluster zone.
fn soa_record(zone: &Name, names: &Names) -> Option<Record> {
    let server = zone.prepend_label("dns").and_then(|name| name.prepend_label("ns")).ok()?;
    let mailbox = zone.prepend_label("hostmaster").ok()?;
    let (refresh, retry, expire) = SOA_TIMERS_S;
    let data = SOA::new(server, mailbox, names.serial(), refresh, retry, expire, TTL_S);
    Some(record(zone, RData::SOA(data)))
}
