//! A pod's port table: bound ports, listeners and ephemeral port allocation. A port is held by a
//! [`PortLease`] and freed when that is dropped.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::drain::Inbound;
use crate::error::Error;

/// The default listen backlog. A connect to a full backlog waits for a slot, and eventually times out.
pub const BACKLOG_DEFAULT: usize = 128;
/// Larger backlogs are clamped to this.
pub const BACKLOG_MAX: usize = 1024;
/// The range for source ports and binds to port 0. Its size bounds a pod's connections.
pub(crate) const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;

/// The sending end of a listener's queue.
pub(crate) type Queue<T> = mpsc::Sender<T>;

/// One pod's port table. `T` is what listeners receive: connections or datagrams.
#[derive(Debug)]
pub(crate) struct Ports<T> {
    table: Mutex<Table<T>>,
}

#[derive(Debug)]
struct Table<T> {
    slots: HashMap<u16, Vec<Slot<T>>>,
    next: u16,
    closed: bool,
}

#[derive(Debug)]
struct Slot<T> {
    address: IpAddr,
    queue: Option<Queue<T>>,
    /// The container that listens, if it can be drained.
    inbound: Option<Arc<Inbound>>,
}

/// A bound port; dropping it frees the port and ends its listener.
#[derive(Debug)]
pub(crate) struct PortLease<T> {
    ports: Arc<Ports<T>>,
    address: IpAddr,
    port: u16,
}

impl<T> Ports<T> {
    pub(crate) fn new() -> Arc<Self> {
        let table = Table { slots: HashMap::new(), next: rand::random_range(EPHEMERAL), closed: false };
        Arc::new(Self { table: Mutex::new(table) })
    }

    /// Binds `port` at `address`; port 0 chooses an ephemeral one.
    pub(crate) fn bind(self: &Arc<Self>, address: IpAddr, port: u16) -> Result<PortLease<T>, Error> {
        let mut table = self.table.lock();
        if table.closed {
            return Err(Error::Detached);
        }
        let port = match port {
            0 => table.ephemeral(address)?,
            port if table.conflicts(address, port) => {
                return Err(Error::AddressInUse((address, port).into()));
            }
            port => port,
        };
        table.slots.entry(port).or_default().push(Slot { address, queue: None, inbound: None });
        Ok(PortLease { ports: Arc::clone(self), address, port })
    }

    /// The queue of the listener at `address` and `port`.
    pub(crate) fn listener(&self, address: IpAddr, port: u16) -> Option<Queue<T>> {
        self.listener_and_container(address, port).map(|(queue, _)| queue)
    }

    /// Also returns the container that listens, if it can be drained.
    pub(crate) fn listener_and_container(
        &self,
        address: IpAddr,
        port: u16,
    ) -> Option<(Queue<T>, Option<Arc<Inbound>>)> {
        let table = self.table.lock();
        let slots = table.slots.get(&port)?;
        let exact = slots.iter().find(|slot| slot.address == address);
        let wildcard = || {
            slots
                .iter()
                .find(|slot| slot.address.is_unspecified() && slot.address.is_ipv4() == address.is_ipv4())
        };
        let slot = exact.or_else(wildcard)?;
        let queue =
            slot.queue.clone().filter(|_| !slot.inbound.as_deref().is_some_and(Inbound::is_refusing))?;
        Some((queue, slot.inbound.clone()))
    }

    /// The addresses of up to `count_max` listeners, in order.
    pub(crate) fn listening(&self, count_max: usize) -> Vec<SocketAddr> {
        let table = self.table.lock();
        let addresses = table.slots.iter().flat_map(|(port, slots)| {
            slots.iter().filter(|slot| slot.queue.is_some()).map(|slot| SocketAddr::new(slot.address, *port))
        });
        let mut addresses: Vec<_> = addresses.take(count_max).collect();
        drop(table);
        addresses.sort_unstable();
        addresses
    }

    /// Closes all listeners and rejects further binds.
    pub(crate) fn close(&self) {
        let mut table = self.table.lock();
        table.closed = true;
        // The streams in a queue are dropped, and so reset, outside of the lock.
        let slots = std::mem::take(&mut table.slots);
        drop(table);
        drop(slots);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.table.lock().closed
    }

    fn release(&self, address: IpAddr, port: u16) {
        let mut table = self.table.lock();
        let Some(slots) = table.slots.get_mut(&port) else { return };
        let removed =
            slots.iter().position(|slot| slot.address == address).map(|index| slots.swap_remove(index));
        if slots.is_empty() {
            table.slots.remove(&port);
        }
        drop(table);
        drop(removed);
    }
}

impl<T> Table<T> {
    fn conflicts(&self, address: IpAddr, port: u16) -> bool {
        self.slots.get(&port).is_some_and(|slots| {
            slots.iter().any(|slot| {
                slot.address == address
                    || slot.address.is_ipv4() == address.is_ipv4()
                        && (slot.address.is_unspecified() || address.is_unspecified())
            })
        })
    }

    fn ephemeral(&mut self, address: IpAddr) -> Result<u16, Error> {
        for _ in EPHEMERAL {
            let port = self.next;
            self.next = if port >= *EPHEMERAL.end() { *EPHEMERAL.start() } else { port + 1 };
            if !self.conflicts(address, port) {
                return Ok(port);
            }
        }
        Err(Error::PortsExhausted(address))
    }
}

impl<T> PortLease<T> {
    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Starts listening: connections to the port now wait in the returned queue.
    pub(crate) fn listen(
        &self,
        backlog: usize,
        inbound: Option<Arc<Inbound>>,
    ) -> Result<mpsc::Receiver<T>, Error> {
        let mut table = self.ports.table.lock();
        let slot = table
            .slots
            .get_mut(&self.port)
            .and_then(|slots| slots.iter_mut().find(|slot| slot.address == self.address))
            .ok_or(Error::Detached)?;
        let (queue, accepted) = mpsc::channel(backlog.clamp(1, BACKLOG_MAX));
        slot.queue = Some(queue);
        slot.inbound = inbound;
        Ok(accepted)
    }
}

impl<T> Drop for PortLease<T> {
    fn drop(&mut self) {
        self.ports.release(self.address, self.port);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::ip;

    #[test]
    fn addresses_conflict_as_sockets_do() {
        let cases = [
            ("0.0.0.0", "0.0.0.0", true),
            ("0.0.0.0", "127.0.0.1", true),
            ("10.0.0.5", "0.0.0.0", true),
            ("10.0.0.5", "127.0.0.1", false),
            ("0.0.0.0", "::", false),
            ("::", "::1", true),
            ("127.0.0.1", "::1", false),
        ];
        for (first, second, conflict) in cases {
            let ports = Ports::<()>::new();
            let _held = ports.bind(ip(first), 80).unwrap();
            assert_eq!(ports.bind(ip(second), 80).is_err(), conflict, "{first} {second}");
        }
    }

    #[test]
    fn a_dropped_lease_frees_the_port_and_its_listener() {
        let ports = Ports::<()>::new();
        let lease = ports.bind(ip("0.0.0.0"), 80).unwrap();
        assert!(ports.listener(ip("10.0.0.5"), 80).is_none(), "bound, not listening");
        let accepted = lease.listen(4, None).unwrap();
        assert!(ports.listener(ip("10.0.0.5"), 80).is_some());
        assert!(ports.listener(ip("::1"), 80).is_none());
        drop((lease, accepted));
        assert!(ports.listener(ip("10.0.0.5"), 80).is_none());
        assert!(ports.bind(ip("127.0.0.1"), 80).is_ok());
    }

    #[test]
    fn listener_matches_only_its_bound_address() {
        let ports = Ports::<()>::new();
        let loopback = ports.bind(ip("127.0.0.1"), 80).unwrap();
        let _accepted = loopback.listen(1, None).unwrap();
        assert!(ports.listener(ip("127.0.0.1"), 80).is_some());
        assert!(ports.listener(ip("10.0.0.5"), 80).is_none());
    }

    #[test]
    fn ephemeral_ports_are_distinct_and_run_out() {
        let ports = Ports::<()>::new();
        let leases: Vec<_> = EPHEMERAL.map(|_| ports.bind(ip("10.0.0.5"), 0).unwrap()).collect();
        assert!(leases.iter().all(|lease| EPHEMERAL.contains(&lease.port())));
        assert!(matches!(ports.bind(ip("10.0.0.5"), 0), Err(Error::PortsExhausted(_))));
        assert!(ports.bind(ip("127.0.0.1"), 0).is_ok(), "each address has a separate port range");
        drop(leases);
        assert!(ports.bind(ip("10.0.0.5"), 0).is_ok());
    }

    #[test]
    fn closed_table_rejects_binds() {
        let ports = Ports::<()>::new();
        let lease = ports.bind(ip("10.0.0.5"), 80).unwrap();
        ports.close();
        assert!(matches!(ports.bind(ip("10.0.0.5"), 81), Err(Error::Detached)));
        assert!(matches!(lease.listen(1, None), Err(Error::Detached)));
    }
}
