//! Service ports behind which nothing runs, because their pods are simulated in a test cluster.
//!
//! A webhook or an extension server there can never respond, and would block writes, discovery, garbage collection
//! and namespace deletion. The process that runs the cluster fills this table; no API request can write to it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

/// The calls to a Service port that the API server skips.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Skips {
    /// Admission webhooks admit the request unchanged, and conversion webhooks change only the `apiVersion`.
    pub webhooks: bool,
    /// An APIService counts as available, but is not listed in discovery.
    pub api_services: bool,
}

/// The [`Skips`] of one Service, by port number.
pub type PortSkips = Vec<(i32, Skips)>;

/// The skipped calls, by namespace and name of the Service; empty by default. Clones share the table.
#[derive(Debug, Clone, Default)]
pub struct SimulatedServices(Arc<RwLock<HashMap<(String, String), PortSkips>>>);

impl SimulatedServices {
    /// Replaces the entry of a Service. An empty list removes it.
    pub fn set(&self, namespace: &str, name: &str, ports: PortSkips) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut services = self.0.write();
        if ports.is_empty() {
            services.remove(&key);
        } else {
            services.insert(key, ports);
        }
    }

    /// If there are more than `limit` entries, removes those of Services for which `exists` is false.
    pub fn prune(&self, limit: usize, exists: impl Fn(&str, &str) -> bool) {
        let mut services = self.0.write();
        if services.len() > limit {
            services.retain(|(namespace, name), _| exists(namespace, name));
        }
    }

    /// What to skip of the calls to a Service port, given by its number.
    pub(crate) fn skips(&self, namespace: &str, name: &str, port: &str) -> Skips {
        let services = self.0.read();
        if services.is_empty() {
            return Skips::default();
        }
        let mut ports = services.get(&(namespace.to_owned(), name.to_owned())).into_iter().flatten();
        ports.find(|(number, _)| port.parse() == Ok(*number)).map(|(_, skips)| *skips).unwrap_or_default()
    }
}
