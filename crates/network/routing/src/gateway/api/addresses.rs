//! Gateway addresses: those in `spec.addresses`, else one from the class's range, else the nodes'. Statuses
//! are the only state: a Gateway keeps its address, and free ones go to the oldest.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use coracle_objects::object::annotation;
use ipnet::{IpNet, Ipv4Net};

use super::conditions::Fault;
use super::objects::{Gateway, GatewayClass, Objects};
use super::references::Lookup;

/// GatewayClass annotation: the address pool for its Gateways, such as `127.0.2.0/24`.
const RANGE: &str = "gateway.coracle.dev/address-range";

/// The pool address assigned to each Gateway, by namespace and name.
pub(super) struct Assignments<'a>(HashMap<(&'a str, &'a str), IpAddr>);

impl<'a> Assignments<'a> {
    pub(super) fn new(objects: &'a Objects, lookup: &dyn Lookup) -> Self {
        let mut candidates = Vec::new();
        let mut named_by_any = HashSet::new();
        for (gateway, class) in objects.our_gateways() {
            let named = requested_addresses(gateway);
            named_by_any.extend(named.iter().flatten().flatten().copied());
            let Ok(Some(range)) = address_pool(class) else { continue };
            let is_named =
                |address: IpAddr| named.iter().flatten().any(|requested| *requested == Some(address));
            let kept =
                status_addresses(gateway).find(|address| range.contains(address) && !is_named(*address));
            // A Gateway with invalid addresses gets no new one, but keeps the one it has.
            if named.map_or(kept.is_some(), |named| named.contains(&None)) {
                candidates.push((gateway, range, kept));
            }
        }
        candidates.sort_by_key(|(gateway, ..)| gateway.conflict_rank());
        // Never assign a node's address: all Gateways without their own share it.
        let mut taken = HashSet::new();
        let mut take = |address: &IpAddr| taken.insert(*address) && !lookup.is_node_address(*address);
        candidates.iter_mut().for_each(|(.., kept)| *kept = kept.filter(&mut take));
        let assigned = candidates.into_iter().filter_map(|(gateway, range, kept)| {
            let address = kept.or_else(|| {
                range.hosts().filter(|address| !named_by_any.contains(address)).find(&mut take)
            })?;
            Some(((gateway.namespace(), gateway.name()), address))
        });
        Self(assigned.collect())
    }

    /// A Gateway's listen addresses, with `None` for the nodes' own. Empty if its range is exhausted.
    pub(super) fn addresses(
        &self,
        gateway: &Gateway,
        class: &GatewayClass,
    ) -> Result<Vec<Option<IpAddr>>, Fault> {
        let named = requested_addresses(gateway)?;
        if address_pool(class)?.is_none() {
            return Ok(named);
        }
        let assigned = self.0.get(&(gateway.namespace(), gateway.name())).copied();
        let all: Option<Vec<_>> = named.into_iter().map(|address| address.or(assigned).map(Some)).collect();
        Ok(all.unwrap_or_default())
    }
}

/// Parses a class's address range, if it has one. IPv4 only, like that of load balancers.
pub(super) fn address_pool(class: &GatewayClass) -> Result<Option<IpNet>, Fault> {
    let parse = |text: &str| {
        let range = text.parse::<Ipv4Net>().ok().filter(|range| !range.network().is_unspecified());
        let message = || format!("The GatewayClass's {RANGE} must be an IPv4 CIDR, such as 127.0.2.0/24");
        range.map(IpNet::V4).ok_or_else(|| Fault::new("InvalidParameters", message()))
    };
    annotation(&class.metadata, RANGE).map(parse).transpose()
}

/// Parses `spec.addresses`; `None` requests automatic assignment.
fn requested_addresses(gateway: &Gateway) -> Result<Vec<Option<IpAddr>>, Fault> {
    let mut addresses = Vec::new();
    for address in &gateway.spec.addresses {
        match address.value.as_deref().map(str::parse).transpose() {
            Ok(value) if address.r#type == "IPAddress" => addresses.push(value),
            _ => {
                let message = format!("Addresses must be of type IPAddress, not {}", address.r#type);
                return Err(Fault::new("UnsupportedAddress", message));
            }
        }
    }
    if addresses.is_empty() {
        addresses.push(None);
    }
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

/// The addresses in a Gateway's status.
pub(super) fn status_addresses(gateway: &Gateway) -> impl Iterator<Item = IpAddr> {
    let entries = gateway.status["addresses"].as_array().into_iter().flatten();
    entries.filter_map(|entry| entry["value"].as_str()?.parse().ok())
}
