//! Allocates a Service's cluster IPs and node ports. This runs before validation, and a failure is reported on
//! its own.
//!
//! A dry run allocates nothing and gets placeholder values.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use coracle_api::field::{FieldError, FieldPath};
use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_api_semantics::kinds;
use ipnet::IpNet;
use serde_json::{Value, json};

use super::ranges::{address_at, allocatable_offsets, ip_family};
use super::{Allocation, Allocators, ServiceReservation, node_ports};
use crate::resources::failure;

/// Maximum size of the static band: the start of a range, which dynamic allocation uses last.
const STATIC_BAND_MAX: usize = 256;
/// Minimum size of the static band.
const STATIC_BAND_MIN: usize = 16;
/// The ports that dry runs get come after this one.
const DRY_RUN_PORT_BASE: i64 = 32_768;
const FULL: &str = "range is full";

/// The size of the static band: `min(max(16, n/16), 256)`, or 0 for a range too small to split.
fn static_band(len: usize) -> usize {
    if len < STATIC_BAND_MIN { 0 } else { (len / 16).clamp(STATIC_BAND_MIN, STATIC_BAND_MAX) }
}

impl Allocators {
    /// Allocates addresses and ports for `new` and checks those it requests. `old` is the stored Service:
    /// allocations in both are retained, and those only in `old` are freed on commit.
    ///
    /// # Errors
    /// 422 if a requested value is unavailable, 500 if the range is full.
    pub(in crate::registry) fn reserve(
        &self,
        new: &mut Value,
        old: Option<&Value>,
        dry_run: bool,
    ) -> Result<ServiceReservation, Status> {
        let stored = old.unwrap_or(&Value::Null);
        let families: Vec<&str> = self.0.ranges.iter().map(|range| ip_family(range.addr())).collect();
        kinds::init_ip_families(new, stored, &families)
            .map_err(|errors| Status::invalid("", "Service", meta::name(new), errors))?;
        let reservation = ServiceReservation {
            allocators: self.clone(),
            taken: Allocation::default(),
            freed: Allocation::default(),
        };
        let mut pass = AllocationPass { reservation, dry_run, dry_run_ports: BTreeSet::new() };
        pass.allocate(new, stored).map_err(|error| error.into_status(meta::name(new)))?;
        let held = self.allocation_of(stored);
        let kept = self.allocation_of(new);
        let mut reservation = pass.reservation;
        reservation.freed = Allocation {
            addresses: held.addresses.difference(&kept.addresses).copied().collect(),
            ports: held.ports.difference(&kept.ports).copied().collect(),
        };
        Ok(reservation)
    }

    /// Takes the first free address after a random one, using the static band last.
    fn any_address(&self, range: IpNet) -> Option<IpAddr> {
        let (first, last) = allocatable_offsets(range).into_inner();
        let band = static_band(usize::try_from(last.saturating_add(2)).unwrap_or(usize::MAX));
        let dynamic = (band as u128).min(last).max(first);
        let start = rand::random_range(dynamic..=last.max(dynamic));
        let offsets = (start..=last).chain(dynamic..start).chain(first..dynamic);
        let mut taken = self.0.taken.lock();
        offsets.map(|offset| address_at(range, offset)).find(|address| taken.addresses.insert(*address))
    }

    fn any_port(&self) -> Option<u16> {
        let mut taken = self.0.taken.lock();
        let len = taken.ports.len();
        let band = static_band(len);
        let index = taken.ports.take_any(band, rand::random_range(band..len.max(band + 1)))?;
        Some(self.0.ports.start() + u16::try_from(index).ok()?)
    }
}

/// A failed port allocation, worded as in kube-apiserver.
#[derive(Debug, thiserror::Error)]
enum PortError {
    #[error("provided port is already allocated")]
    Taken,
    #[error("provided port is not in the valid range. The range of valid ports is {first}-{last}")]
    OutOfRange { first: u16, last: u16 },
    #[error("{FULL}")]
    Full,
}

/// A failed allocation for a Service.
enum AllocationError {
    Field(FieldError),
    Internal(String),
    /// An error that kube-apiserver returns without a status reason.
    WithoutReason(String),
}

impl AllocationError {
    fn into_status(self, name: &str) -> Status {
        match self {
            Self::Field(error) => Status::invalid("", "Service", name, vec![error]),
            Self::Internal(reason) => Status::internal(reason),
            Self::WithoutReason(reason) => failure::internal_without_reason(reason),
        }
    }
}

/// The state of one allocation pass over a Service.
struct AllocationPass {
    reservation: ServiceReservation,
    dry_run: bool,
    /// The ports handed out in a dry run.
    dry_run_ports: BTreeSet<i64>,
}

impl AllocationPass {
    fn allocate(&mut self, new: &mut Value, old: &Value) -> Result<(), AllocationError> {
        let old = old.get("spec").unwrap_or(&Value::Null);
        let Some(spec) = new.get_mut("spec") else { return Ok(()) };
        let had_address = !old.is_null() && text(old, "type") != "ExternalName";
        let is_headless = [&*spec, old].iter().any(|spec| text(spec, "clusterIP") == "None");
        if text(spec, "type") != "ExternalName" && !is_headless {
            // An update can add only a secondary address.
            let held = if had_address { strings(old, "clusterIPs").len().max(1) } else { 0 };
            self.allocate_cluster_ips(spec, held)?;
        }
        if matches!(text(spec, "type"), "LoadBalancer" | "NodePort") {
            if old.is_null() { self.init_node_ports(spec)? } else { self.update_node_ports(spec, old)? }
        }
        if needs_health_check(spec) && !needs_health_check(old) {
            self.health_check_port(spec)?;
        }
        Ok(())
    }

    /// Allocates an address for each of the Service's families but the first `held`.
    fn allocate_cluster_ips(&mut self, spec: &mut Value, held: usize) -> Result<(), AllocationError> {
        let mut ips = strings(spec, "clusterIPs");
        let ranges = self.reservation.allocators.0.ranges;
        for (index, family) in strings(spec, "ipFamilies").iter().enumerate().skip(held) {
            let Some(range) = ranges.iter().find(|range| ip_family(range.addr()) == family) else { continue };
            match ips.get(index) {
                Some(requested) => self.requested_address(requested, range).map_err(|reason| {
                    let reason = format!("failed to allocate IP {requested}: {reason}");
                    AllocationError::Field(FieldError::invalid("spec.clusterIPs", json!(ips), reason))
                })?,
                None => {
                    ips.push(self.dynamic_address(range)?.to_string());
                    set(spec, "clusterIP", json!(ips.first()));
                    set(spec, "clusterIPs", json!(ips));
                }
            }
        }
        Ok(())
    }

    fn dynamic_address(&mut self, range: IpNet) -> Result<IpAddr, AllocationError> {
        if self.dry_run {
            return Ok(range.network());
        }
        let full = || AllocationError::Internal(format!("failed to allocate a serviceIP: {FULL}"));
        let address = self.reservation.allocators.any_address(range).ok_or_else(full)?;
        self.reservation.taken.addresses.insert(address);
        Ok(address)
    }

    /// The error is the reason, worded as in kube-apiserver.
    fn requested_address(&mut self, requested: &str, range: IpNet) -> Result<(), String> {
        let Ok(address) = requested.parse::<IpAddr>() else { return Ok(()) };
        let Allocators(shared) = &self.reservation.allocators;
        match (shared.ranges.is_allocatable(address), self.dry_run) {
            (false, true) => Err(format!(
                "the provided IP ({requested}) is not in the valid range. The range of valid IPs is {range}"
            )),
            (false, false) => Err("the provided network does not match the current range".to_owned()),
            (true, true) => Ok(()),
            (true, false) if shared.taken.lock().addresses.insert(address) => {
                self.reservation.taken.addresses.insert(address);
                Ok(())
            }
            (true, false) => Err("provided IP is already allocated".to_owned()),
        }
    }

    /// One port number has one node port, whatever protocols it is for.
    fn init_node_ports(&mut self, spec: &mut Value) -> Result<(), AllocationError> {
        let auto_allocates = gets_node_ports(spec);
        let Some(ports) = spec.get_mut("ports").and_then(Value::as_array_mut) else { return Ok(()) };
        let mut explicit: HashMap<i64, i64> = HashMap::new();
        for port in ports.iter().filter(|port| int(port, "nodePort") != 0) {
            explicit.entry(int(port, "port")).or_insert(int(port, "nodePort"));
        }
        let mut assigned: HashMap<i64, i64> = HashMap::new();
        for (index, port) in ports.iter_mut().enumerate() {
            let number = int(port, "port");
            let requested = int(port, "nodePort");
            let node_port = match assigned.get(&number) {
                _ if requested == 0 && !auto_allocates => continue,
                Some(shared) if requested == 0 || requested == *shared => *shared,
                Some(_) => self.requested_port(requested, index)?,
                None => match explicit.get(&number) {
                    Some(requested) => self.requested_port(*requested, index)?,
                    None => self.dynamic_port()?,
                },
            };
            assigned.entry(number).or_insert(node_port);
            set(port, "nodePort", json!(node_port));
        }
        Ok(())
    }

    fn update_node_ports(&mut self, spec: &mut Value, old: &Value) -> Result<(), AllocationError> {
        let auto_allocates = gets_node_ports(spec);
        let mut held: HashSet<i64> = node_ports(old).into_iter().map(i64::from).collect();
        let mut seen: HashSet<(String, i64)> = HashSet::new();
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
        for (index, port) in ports.into_iter().flatten().enumerate() {
            let node_port = match int(port, "nodePort") {
                0 if !auto_allocates => continue,
                0 => self.dynamic_port()?,
                requested if held.contains(&requested) => requested,
                requested => self.requested_port(requested, index)?,
            };
            held.insert(node_port);
            set(port, "nodePort", json!(node_port));
            let both = (text(port, "protocol").to_owned(), node_port);
            if seen.contains(&both) {
                return Err(AllocationError::WithoutReason(format!(
                    "duplicate nodePort: {{{} {}}}",
                    both.0, both.1
                )));
            }
            seen.insert(both);
        }
        Ok(())
    }

    fn health_check_port(&mut self, spec: &mut Value) -> Result<(), AllocationError> {
        let port = match int(spec, "healthCheckNodePort") {
            0 => {
                let port = self.any_port();
                port.map_err(|reason| format!("failed to allocate a HealthCheck NodePort 0: {reason}"))
            }
            requested => {
                let taken = self.take_port(requested).map(|()| requested);
                taken.map_err(|reason| {
                    format!("failed to allocate requested HealthCheck NodePort {requested}: {reason}")
                })
            }
        };
        set(spec, "healthCheckNodePort", json!(port.map_err(AllocationError::Internal)?));
        Ok(())
    }

    fn dynamic_port(&mut self) -> Result<i64, AllocationError> {
        self.any_port()
            .map_err(|reason| AllocationError::Internal(format!("failed to allocate a nodePort: {reason}")))
    }

    /// Allocates the node port requested by `spec.ports[index]`.
    fn requested_port(&mut self, requested: i64, index: usize) -> Result<i64, AllocationError> {
        let spec = FieldPath::new("spec");
        let ports = spec.child("ports");
        let rejected = |reason: PortError| {
            FieldError::invalid(ports.index(index).child("nodePort"), requested, reason.to_string())
        };
        self.take_port(requested).map_err(|reason| AllocationError::Field(rejected(reason)))?;
        Ok(requested)
    }

    fn any_port(&mut self) -> Result<i64, PortError> {
        if self.dry_run {
            let port = self.dry_run_ports.last().copied().unwrap_or(DRY_RUN_PORT_BASE) + 1;
            self.dry_run_ports.insert(port);
            return Ok(port);
        }
        let port = self.reservation.allocators.any_port().ok_or(PortError::Full)?;
        self.reservation.taken.ports.insert(port);
        Ok(port.into())
    }

    fn take_port(&mut self, requested: i64) -> Result<(), PortError> {
        let Allocators(shared) = &self.reservation.allocators;
        let port = u16::try_from(requested).unwrap_or_default();
        let index = self.reservation.allocators.port_index(port);
        if self.dry_run {
            let is_taken = index.is_some_and(|index| shared.taken.lock().ports.is_taken(index));
            if is_taken || self.dry_run_ports.contains(&requested) {
                return Err(PortError::Taken);
            }
            self.dry_run_ports.insert(requested);
            return Ok(());
        }
        let first = *shared.ports.start();
        let last = *shared.ports.end();
        let index = index.ok_or(PortError::OutOfRange { first, last })?;
        if !shared.taken.lock().ports.take(index) {
            return Err(PortError::Taken);
        }
        self.reservation.taken.ports.insert(port);
        Ok(())
    }
}

/// Whether to allocate node ports for ports that do not specify one.
fn gets_node_ports(spec: &Value) -> bool {
    text(spec, "type") == "NodePort"
        || spec.get("allocateLoadBalancerNodePorts").and_then(Value::as_bool).unwrap_or(true)
}

fn needs_health_check(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local"
}

fn strings(object: &Value, name: &str) -> Vec<String> {
    let items = object.get(name).and_then(Value::as_array).into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn int(object: &Value, name: &str) -> i64 {
    object.get(name).and_then(Value::as_i64).unwrap_or_default()
}

fn set(object: &mut Value, name: &str, value: Value) {
    if let Some(object) = object.as_object_mut() {
        object.insert(name.to_owned(), value);
    }
}
