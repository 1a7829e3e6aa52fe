//! Where a master differs from Coracle's own choices, because it stands in for another program whose flags say so.

use std::ops::RangeInclusive;

use coracle_apiserver::Config;
use coracle_apiserver::config::{EVENT_TTL_S, Limits};
use coracle_controllers::Selection;
use ipnet::Ipv4Net;

use crate::server::{NODE_PORTS, SERVICE_CIDR};

/// Settings that `coracle up` and `coracle server` do not offer; the default changes nothing.
#[derive(Debug, Clone)]
pub struct Overrides {
    /// Which controllers run.
    pub controllers: Selection,
    /// Whether there will be nodes. Without them neither the scheduler runs, nor is there a Service of the name server.
    pub has_nodes: bool,
    /// Where cluster IPs come from.
    pub service_cidr: Ipv4Net,
    /// Where node ports come from.
    pub node_ports: RangeInclusive<u16>,
    /// How long an Event is kept, in seconds.
    pub event_ttl_s: i64,
    /// Admission plugins that do not run.
    pub disabled_admission_plugins: Vec<String>,
    /// Everybody who is authenticated may do everything.
    pub always_allow: bool,
    /// Limits on what clients may ask at a time.
    pub limits: Limits,
    /// Further authorities of client certificates that extension servers are told, PEM.
    pub client_ca_pem: String,
    /// The text of an `AuthenticationConfiguration`, in place of `--authentication-config`.
    pub authentication: Option<String>,
}

impl Default for Overrides {
    fn default() -> Self {
        Self {
            controllers: Selection::all(),
            has_nodes: true,
            service_cidr: SERVICE_CIDR,
            node_ports: NODE_PORTS,
            event_ttl_s: EVENT_TTL_S,
            disabled_admission_plugins: Vec::new(),
            always_allow: false,
            limits: Limits::default(),
            client_ca_pem: String::new(),
            authentication: None,
        }
    }
}

impl Overrides {
    /// Replaces what the flags of security have put into `config`.
    pub(crate) fn apply_authentication(&self, config: &mut Config) {
        config.ca_pem.push_str(&self.client_ca_pem);
        if let Some(text) = &self.authentication {
            config.authentication.configuration = Some(text.clone());
        }
    }
}
