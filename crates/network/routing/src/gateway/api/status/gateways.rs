//! The statuses of Gateways and ListenerSets, and of their listeners. They are programmed when a node has their
//! ports open.

use std::collections::BTreeSet;
use std::net::IpAddr;

use coracle_objects::action::ResourceType;
use coracle_objects::gateway::GROUP;
use coracle_objects::gateway::nodes::GatewayNode;
use serde_json::{Value, json};

use super::patch::StatusPatch;
use crate::gateway::api::addresses::status_addresses;
use crate::gateway::api::conditions::{Fault, condition, true_because, true_unless};
use crate::gateway::api::hosts;
use crate::gateway::api::listeners::ResolvedListener;
use crate::gateway::api::objects::{Gateway, ListenerSet};
use crate::gateway::api::parents::Parent;
use crate::gateway::api::translation::Translation;

/// Maximum addresses in a Gateway's status; the lowest are listed.
const ADDRESSES_MAX: usize = 16;

/// The status patch for one Gateway or ListenerSet, if it needs one.
pub(super) fn parent_patch(
    translation: &Translation<'_>,
    index: usize,
    nodes: &[GatewayNode],
) -> Option<StatusPatch> {
    let parent = &translation.parents[index];
    let listeners: Vec<_> =
        translation.listeners.iter().enumerate().filter(|(_, listener)| listener.parent == index).collect();
    let own: Vec<_> = listeners.iter().map(|(_, listener)| *listener).collect();
    let statuses: Vec<_> =
        listeners.iter().map(|(index, _)| listener_status(translation, *index, nodes)).collect();
    let rejection = parent.rejection.clone().or_else(|| {
        let message = "None of the listeners is valid";
        own.iter().all(|listener| !listener.is_served()).then(|| Fault::new("ListenersNotValid", message))
    });
    let accepted = match own.iter().find(|listener| !listener.is_served()).filter(|_| rejection.is_none()) {
        Some(listener) => condition(
            "Accepted",
            true,
            "ListenersNotValid",
            &format!("Listener {} is not valid", listener.spec.name),
        ),
        None => true_unless("Accepted", rejection.as_ref()),
    };
    let pending = own
        .iter()
        .filter(|listener| listener.is_served())
        .find_map(|listener| closed_port(listener, parent, nodes));
    if let Some(set) = parent.set {
        let conditions = [accepted, true_unless("Programmed", rejection.or(pending).as_ref())];
        let status = json!({ "conditions": conditions, "listeners": statuses });
        return StatusPatch::for_whole_status(ResourceType::of::<ListenerSet>(), set, status);
    }
    let addresses = addresses(parent, nodes);
    let unprogrammed =
        rejection.map(|fault| Fault { reason: "Invalid", ..fault }).or(addresses.clone().err()).or(pending);
    let mut conditions =
        vec![accepted, true_unless("Programmed", unprogrammed.as_ref()), resolved_refs(parent, &own)];
    conditions.extend(insecure_mode(parent.gateway));
    // Keep the published address while the configuration is invalid, so that fixing it reassigns nothing.
    let addresses =
        if parent.keeps_published { Ok(status_addresses(parent.gateway).collect()) } else { addresses };
    let addresses = addresses.iter().flatten().take(ADDRESSES_MAX);
    let status = json!({
        "conditions": conditions,
        "listeners": statuses,
        "addresses": addresses.map(|address| json!({ "type": "IPAddress", "value": address })).collect::<Value>(),
        "attachedListenerSets": attached_sets(translation, parent),
    });
    StatusPatch::for_whole_status(ResourceType::of::<Gateway>(), parent.gateway, status)
}

fn listener_status(translation: &Translation<'_>, index: usize, nodes: &[GatewayNode]) -> Value {
    let listener = &translation.listeners[index];
    let conflict = listener.rejection.as_ref().filter(|fault| fault.reason.ends_with("Conflict"));
    let unprogrammed = match &listener.rejection {
        Some(fault) => {
            Some(conflict.cloned().unwrap_or_else(|| Fault { reason: "Invalid", ..fault.clone() }))
        }
        None => closed_port(listener, &translation.parents[listener.parent], nodes),
    };
    let unavailable = unprogrammed.clone().filter(|fault| fault.reason == "AddressNotUsable");
    let rejection =
        listener.rejection.clone().or(unavailable.map(|fault| Fault { reason: "PortUnavailable", ..fault }));
    let unprogrammed = unprogrammed
        .map(|fault| if listener.is_served() { Fault { reason: "Pending", ..fault } } else { fault });
    let mut conditions = vec![
        true_unless("Accepted", rejection.as_ref()),
        true_unless("Programmed", unprogrammed.as_ref()),
        true_unless("ResolvedRefs", listener.unresolved.as_ref()),
        conflict.map_or_else(
            || condition("Conflicted", false, "NoConflicts", ""),
            |fault| true_because("Conflicted", fault),
        ),
    ];
    conditions.extend(overlap(translation, listener));
    json!({
        "name": listener.spec.name,
        "attachedRoutes": translation.attached[index].len(),
        "supportedKinds": listener.kinds.iter().map(|kind| json!({ "group": GROUP, "kind": kind })).collect::<Value>(),
        "conditions": conditions,
    })
}

/// Why no node serves the listener's port.
fn closed_port(listener: &ResolvedListener<'_>, parent: &Parent<'_>, nodes: &[GatewayNode]) -> Option<Fault> {
    let port = listener.spec.port;
    // A node that has not tried yet has no entry, which orders before a failure.
    match nodes.iter().map(|node| node.ports.node.get(&port)).max().flatten() {
        Some(Some(_)) => None,
        Some(None) => Some(Fault::new("AddressNotUsable", format!("No node can listen on port {port}"))),
        None => {
            let hint =
                parent.range.map(|range| format!("; the range {range} must be assigned to the node's host"));
            let hint = hint.unwrap_or_default();
            Some(Fault::new("Pending", format!("No node is listening on port {port} yet{hint}")))
        }
    }
}

/// The addresses to publish. A requested one must be a node's, in the class's range, or loopback.
fn addresses(parent: &Parent<'_>, nodes: &[GatewayNode]) -> Result<BTreeSet<IpAddr>, Fault> {
    if parent.addresses.is_empty() {
        return Err(Fault::new("AddressNotAssigned", "No free address in the GatewayClass's address range"));
    }
    // Pool addresses are published even while no node is Ready: the status is their only record.
    let is_in_range = |address: &IpAddr| parent.range.is_some_and(|range| range.contains(address));
    let is_node_address =
        |address: &IpAddr| nodes.iter().any(|node| node.address == *address || address.is_loopback());
    let mut addresses = BTreeSet::new();
    for requested in &parent.addresses {
        match requested {
            None if nodes.is_empty() => {
                return Err(Fault::new("AddressNotAssigned", "No Ready node is running a gateway"));
            }
            None => addresses.extend(nodes.iter().map(|node| node.address)),
            Some(address) if is_in_range(address) || is_node_address(address) => {
                addresses.insert(*address);
            }
            Some(address) => {
                return Err(Fault::new(
                    "AddressNotUsable",
                    format!("No gateway node has the address {address}"),
                ));
            }
        }
    }
    Ok(addresses)
}

fn resolved_refs(parent: &Parent<'_>, listeners: &[&ResolvedListener<'_>]) -> Value {
    let of_listener = listeners.iter().find(|listener| listener.unresolved.is_some()).map(|listener| {
        Fault::new(
            "ListenersNotResolved",
            format!("Listener {} has an invalid reference", listener.spec.name),
        )
    });
    true_unless("ResolvedRefs", parent.client_certificate.as_ref().err().or(of_listener.as_ref()))
}

fn insecure_mode(gateway: &Gateway) -> Option<Value> {
    let frontend = &gateway.spec.tls.frontend;
    let settings = frontend.per_port.iter().map(|port| &port.tls).chain([&frontend.default]);
    settings
        .filter_map(|tls| tls.validation.as_ref())
        .find(|validation| validation.mode == "AllowInsecureFallback")?;
    let message = "Clients without a valid certificate are allowed";
    Some(condition("InsecureFrontendValidationMode", true, "ConfigurationChanged", message))
}

/// Counts a Gateway's ListenerSets that have a served listener.
fn attached_sets(translation: &Translation<'_>, gateway: &Parent<'_>) -> usize {
    let parents =
        translation.listeners.iter().filter(|listener| listener.is_served()).map(|listener| listener.parent);
    let is_its_set = |parent: &Parent<'_>| parent.set.is_some() && parent.shares_gateway_with(gateway);
    parents.filter(|&index| is_its_set(&translation.parents[index])).collect::<BTreeSet<_>>().len()
}

/// A client may reuse its connection to one HTTPS listener for a name of another (GEP-3567).
fn overlap(translation: &Translation<'_>, listener: &ResolvedListener<'_>) -> Option<Value> {
    let overlaps = |other: &&ResolvedListener<'_>| {
        (other.parent, other.spec.port) == (listener.parent, listener.spec.port)
            && other.host != listener.host
            && [other, listener].iter().all(|listener| listener.spec.protocol == "HTTPS")
            && hosts::intersection(&other.host, &listener.host).is_some()
    };
    let other = translation.listeners.iter().find(overlaps)?;
    let message = format!("The hostnames overlap with those of listener {}", other.spec.name);
    Some(condition("OverlappingTLSConfig", true, "OverlappingHostnames", &message))
}
