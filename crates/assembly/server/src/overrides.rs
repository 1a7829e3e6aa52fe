//! Server settings that most clusters leave alone. The drop-in commands set them to honor k3s and kube-apiserver
//! flags.

use std::ops::RangeInclusive;

use coracle_api::ServedApis;
use coracle_apiserver::Config;
use coracle_apiserver::config::{
    AuthenticationConfiguration, EVENT_TTL_S, Limits, ServiceRanges, opt_in_admission_plugins,
};
use coracle_apiserver::simulated::SimulatedServices;
use coracle_controllers::Selection;
use coracle_objects::cluster_defaults::NODE_PORTS;
use ipnet::Ipv4Net;

/// The default changes nothing. Of these settings, `coracle up` and `coracle server` offer only the emulated version
/// and the CIDRs.
#[derive(Debug, Clone)]
pub struct Overrides {
    /// Which controllers run.
    pub controllers: Selection,
    /// Whether there will be nodes. If not, the scheduler and the DNS Service are omitted.
    pub has_nodes: bool,
    /// Whether to serve `apps.coracle.dev` and `upgrade.coracle.dev`.
    ///
    /// Replacements of other tools do not, because `apps` is also the short name of
    /// Argo CD's Applications.
    pub has_apps: bool,
    /// The range for pod IPs. `None` uses the stored range, or the default in a new cluster.
    pub cluster_cidr: Option<Ipv4Net>,
    /// The range for cluster IPs. `None` uses the stored range, or the default in a new cluster.
    pub service_cidr: Option<Ipv4Net>,
    /// kube-apiserver's ranges for cluster IPs. They are used instead of the CIDRs above, and are not stored.
    pub service_ranges: Option<ServiceRanges>,
    /// The range for node ports.
    pub node_ports: RangeInclusive<u16>,
    /// The Kubernetes release to report, and the built-in resources to serve.
    pub served_apis: ServedApis,
    /// How long an Event is kept, in seconds.
    pub event_ttl_s: i64,
    /// Admission plugins that do not run.
    pub disabled_admission_plugins: Vec<String>,
    /// Whether to authorize every authenticated request (`AlwaysAllow`).
    pub always_allow: bool,
    /// The Services whose webhooks and APIServices are skipped because of an image rule.
    pub simulated_services: SimulatedServices,
    /// Request and connection limits.
    pub limits: Limits,
    /// Additional client CAs to publish to extension API servers, as PEM.
    pub client_ca_pem: String,
    /// Replaces `--authentication-config`.
    pub authentication: Option<AuthenticationConfiguration>,
}

impl Default for Overrides {
    fn default() -> Self {
        Self {
            controllers: Selection::all(),
            has_nodes: true,
            has_apps: true,
            cluster_cidr: None,
            service_cidr: None,
            service_ranges: None,
            node_ports: NODE_PORTS,
            served_apis: ServedApis::default(),
            event_ttl_s: EVENT_TTL_S,
            disabled_admission_plugins: opt_in_admission_plugins(),
            always_allow: false,
            simulated_services: SimulatedServices::default(),
            limits: Limits::default(),
            client_ca_pem: String::new(),
            authentication: None,
        }
    }
}

impl Overrides {
    /// Applies the authentication overrides on top of the security flags in `config`.
    pub(crate) fn apply_authentication(&self, config: &mut Config) {
        config.ca_pem.push_str(&self.client_ca_pem);
        if let Some(configuration) = &self.authentication {
            config.authentication.configuration = Some(configuration.clone());
        }
    }
}
