//! What a write of a Service asks for and gets. This comes before the rules of the kind, and what
//! cannot be had is told alone.
//!
//! A dry run claims nothing: it gets numbers that only look like some.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::Ipv4Addr;

use coracle_api::field::{FieldError, FieldPath};
use coracle_api::meta::{self, text};
use coracle_api::status::Status;
use coracle_machinery::kinds;
use serde_json::{Value, json};

use super::{Allocation, Allocators, Reservation, node_ports};
use crate::resources::failure;

/// At most so many numbers at the beginning of a range are left to explicit requests while
/// others are free: dynamic allocation starts above them.
const STATIC_BAND_MAX: usize = 256;
/// At least so many are.
const STATIC_BAND_MIN: usize = 16;
/// The ports that dry runs get come after this one.
const DRY_PORT: i64 = 32_768;
const FULL: &str = "range is full";

/// The numbers below which dynamic allocation goes last: `min(max(16, n/16), 256)`, none in
/// ranges too small to split.
fn static_band(len: usize) -> usize {
    if len < STATIC_BAND_MIN { 0 } else { (len / 16).clamp(STATIC_BAND_MIN, STATIC_BAND_MAX) }
}

impl Allocators {
    /// Gives `new` the addresses and ports it needs and checks those it asks for. `old` is what is
    /// stored now: what both have is kept, what only `old` has is freed on commit.
    ///
    /// # Errors
    /// 422 with the wish that cannot be granted, 500 when nothing is left.
    pub(in crate::registry) fn reserve(
        &self,
        new: &mut Value,
        old: Option<&Value>,
        dry_run: bool,
    ) -> Result<Reservation, Status> {
        let stored = old.unwrap_or(&Value::Null);
        kinds::init_ip_families(new, stored)
            .map_err(|errors| Status::invalid("", "Service", meta::name(new), errors))?;
        let reservation = Reservation {
            allocators: self.clone(),
            taken: Allocation::default(),
            freed: Allocation::default(),
        };
        let mut wishes = Wishes { reservation, dry_run, ports: BTreeSet::new() };
        wishes.grant(new, stored).map_err(|refusal| refusal.into_status(meta::name(new)))?;
        let (held, kept) = (self.numbers_of(stored), self.numbers_of(new));
        let mut reservation = wishes.reservation;
        reservation.freed = Allocation {
            addresses: held.addresses.difference(&kept.addresses).copied().collect(),
            ports: held.ports.difference(&kept.ports).copied().collect(),
        };
        Ok(reservation)
    }

    fn any_address(&self) -> Option<Ipv4Addr> {
        let mut taken = self.0.taken.lock();
        let len = taken.addresses.len();
        // The ends of the range are nobody's; marking them keeps the search simple.
        taken.addresses.take(0);
        taken.addresses.take(len - 1);
        let band = static_band(len);
        let at = taken.addresses.take_any(band, rand::random_range(band..len.max(band + 1)))?;
        Some(Ipv4Addr::from(u32::from(self.0.cidr.network()) + u32::try_from(at).ok()?))
    }

    fn any_port(&self) -> Option<u16> {
        let mut taken = self.0.taken.lock();
        let len = taken.ports.len();
        let band = static_band(len);
        let at = taken.ports.take_any(band, rand::random_range(band..len.max(band + 1)))?;
        Some(self.0.ports.start() + u16::try_from(at).ok()?)
    }
}

/// Why a port cannot be had, as kube-apiserver words it.
#[derive(Debug, thiserror::Error)]
enum PortError {
    #[error("provided port is already allocated")]
    Taken,
    #[error("provided port is not in the valid range. The range of valid ports is {first}-{last}")]
    OutOfRange { first: u16, last: u16 },
    #[error("{FULL}")]
    Full,
}

/// Why a Service does not get what it asks for.
enum Refusal {
    Field(FieldError),
    Server(String),
    /// What kube-apiserver answers without a reason.
    Plain(String),
}

impl Refusal {
    fn into_status(self, name: &str) -> Status {
        match self {
            Self::Field(error) => Status::invalid("", "Service", name, vec![error]),
            Self::Server(why) => Status::internal(why),
            Self::Plain(why) => failure::without_reason(why),
        }
    }
}

/// One walk over the wishes of a Service.
struct Wishes {
    reservation: Reservation,
    dry_run: bool,
    /// The ports that a dry run gave.
    ports: BTreeSet<i64>,
}

impl Wishes {
    fn grant(&mut self, new: &mut Value, old: &Value) -> Result<(), Refusal> {
        let old = old.get("spec").unwrap_or(&Value::Null);
        let Some(spec) = new.get_mut("spec") else { return Ok(()) };
        let had_address = !old.is_null() && text(old, "type") != "ExternalName";
        if !had_address && text(spec, "type") != "ExternalName" {
            self.address(spec)?;
        }
        if matches!(text(spec, "type"), "LoadBalancer" | "NodePort") {
            if old.is_null() { self.new_ports(spec)? } else { self.changed_ports(spec, old)? }
        }
        if needs_health_check(spec) && !needs_health_check(old) {
            self.health_check_port(spec)?;
        }
        Ok(())
    }

    fn address(&mut self, spec: &mut Value) -> Result<(), Refusal> {
        let range = self.reservation.allocators.0.cidr;
        let wish = text(spec, "clusterIP").to_owned();
        if wish.is_empty() {
            let address = if self.dry_run {
                range.network()
            } else {
                let address = self.reservation.allocators.any_address();
                let why = || Refusal::Server(format!("failed to allocate a serviceIP: {FULL}"));
                let address = address.ok_or_else(why)?;
                self.reservation.taken.addresses.insert(address);
                address
            };
            set(spec, "clusterIP", json!(address.to_string()));
            set(spec, "clusterIPs", json!([address.to_string()]));
            return Ok(());
        }
        let Ok(address) = wish.parse::<Ipv4Addr>() else { return Ok(()) };
        let allocators = &self.reservation.allocators;
        let why = match allocators.address_index(address) {
            None if self.dry_run => format!(
                "the provided IP ({wish}) is not in the valid range. The range of valid IPs is {range}"
            ),
            None => "the provided network does not match the current range".to_owned(),
            Some(_) if self.dry_run => return Ok(()),
            Some(at) if allocators.0.taken.lock().addresses.take(at) => {
                self.reservation.taken.addresses.insert(address);
                return Ok(());
            }
            Some(_) => "provided IP is already allocated".to_owned(),
        };
        let why = format!("failed to allocate IP {wish}: {why}");
        Err(Refusal::Field(FieldError::invalid("spec.clusterIPs", json!([wish]), why)))
    }

    /// One port number has one node port, whatever protocols it is for.
    fn new_ports(&mut self, spec: &mut Value) -> Result<(), Refusal> {
        let are_wanted = gets_node_ports(spec);
        let Some(ports) = spec.get_mut("ports").and_then(Value::as_array_mut) else { return Ok(()) };
        let mut asked: HashMap<i64, i64> = HashMap::new();
        for port in ports.iter().filter(|port| int(port, "nodePort") != 0) {
            asked.entry(int(port, "port")).or_insert(int(port, "nodePort"));
        }
        let mut given: HashMap<i64, i64> = HashMap::new();
        for (at, port) in ports.iter_mut().enumerate() {
            let (number, wish) = (int(port, "port"), int(port, "nodePort"));
            let node_port = match given.get(&number) {
                _ if wish == 0 && !are_wanted => continue,
                Some(shared) if wish == 0 || wish == *shared => *shared,
                Some(_) => self.wished_port(wish, at)?,
                None => match asked.get(&number) {
                    Some(wish) => self.wished_port(*wish, at)?,
                    None => self.free_port()?,
                },
            };
            given.entry(number).or_insert(node_port);
            set(port, "nodePort", json!(node_port));
        }
        Ok(())
    }

    fn changed_ports(&mut self, spec: &mut Value, old: &Value) -> Result<(), Refusal> {
        let are_wanted = gets_node_ports(spec);
        let mut held: HashSet<i64> = node_ports(old).into_iter().map(i64::from).collect();
        let mut seen: HashSet<(String, i64)> = HashSet::new();
        let ports = spec.get_mut("ports").and_then(Value::as_array_mut);
        for (at, port) in ports.into_iter().flatten().enumerate() {
            let node_port = match int(port, "nodePort") {
                0 if !are_wanted => continue,
                0 => self.free_port()?,
                wish if held.contains(&wish) => wish,
                wish => self.wished_port(wish, at)?,
            };
            held.insert(node_port);
            set(port, "nodePort", json!(node_port));
            let both = (text(port, "protocol").to_owned(), node_port);
            if seen.contains(&both) {
                return Err(Refusal::Plain(format!("duplicate nodePort: {{{} {}}}", both.0, both.1)));
            }
            seen.insert(both);
        }
        Ok(())
    }

    fn health_check_port(&mut self, spec: &mut Value) -> Result<(), Refusal> {
        let port = match int(spec, "healthCheckNodePort") {
            0 => {
                let port = self.any_port();
                port.map_err(|why| format!("failed to allocate a HealthCheck NodePort 0: {why}"))
            }
            wish => {
                let taken = self.take_port(wish).map(|()| wish);
                taken
                    .map_err(|why| format!("failed to allocate requested HealthCheck NodePort {wish}: {why}"))
            }
        };
        set(spec, "healthCheckNodePort", json!(port.map_err(Refusal::Server)?));
        Ok(())
    }

    fn free_port(&mut self) -> Result<i64, Refusal> {
        self.any_port().map_err(|why| Refusal::Server(format!("failed to allocate a nodePort: {why}")))
    }

    /// The node port that the port at `at` asks for.
    fn wished_port(&mut self, wish: i64, at: usize) -> Result<i64, Refusal> {
        let spec = FieldPath::new("spec");
        let ports = spec.child("ports");
        let refused =
            |why: PortError| FieldError::invalid(ports.index(at).child("nodePort"), wish, why.to_string());
        self.take_port(wish).map_err(|why| Refusal::Field(refused(why)))?;
        Ok(wish)
    }

    fn any_port(&mut self) -> Result<i64, PortError> {
        if self.dry_run {
            let port = self.ports.last().copied().unwrap_or(DRY_PORT) + 1;
            self.ports.insert(port);
            return Ok(port);
        }
        let port = self.reservation.allocators.any_port().ok_or(PortError::Full)?;
        self.reservation.taken.ports.insert(port);
        Ok(port.into())
    }

    fn take_port(&mut self, wish: i64) -> Result<(), PortError> {
        let Allocators(shared) = &self.reservation.allocators;
        let port = u16::try_from(wish).unwrap_or_default();
        let at = self.reservation.allocators.port_index(port);
        if self.dry_run {
            let is_taken = at.is_some_and(|at| shared.taken.lock().ports.is_taken(at));
            if is_taken || self.ports.contains(&wish) {
                return Err(PortError::Taken);
            }
            self.ports.insert(wish);
            return Ok(());
        }
        let (first, last) = (*shared.ports.start(), *shared.ports.end());
        let at = at.ok_or(PortError::OutOfRange { first, last })?;
        if !shared.taken.lock().ports.take(at) {
            return Err(PortError::Taken);
        }
        self.reservation.taken.ports.insert(port);
        Ok(())
    }
}

/// Whether ports that ask for no node port get one.
fn gets_node_ports(spec: &Value) -> bool {
    text(spec, "type") == "NodePort"
        || spec.get("allocateLoadBalancerNodePorts").and_then(Value::as_bool).unwrap_or(true)
}

fn needs_health_check(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local"
}

fn int(object: &Value, name: &str) -> i64 {
    object.get(name).and_then(Value::as_i64).unwrap_or_default()
}

fn set(object: &mut Value, name: &str, value: Value) {
    if let Some(object) = object.as_object_mut() {
        object.insert(name.to_owned(), value);
    }
}
