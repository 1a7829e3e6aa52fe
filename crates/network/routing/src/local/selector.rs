//! Derives a Service's local endpoints from its selector, by the rules of the EndpointSlice controller.

use std::collections::BTreeMap;

use coracle_objects::object::{self, Labels};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Serialize};

use super::pods::{LocalPod, LocalPods};
use crate::networkpolicy::named_ports;
use crate::services::{Endpoint, Port, Protocol, Service, limits, port_number};

/// The part of a Service that determines its endpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Selector {
    labels: Labels,
    /// By the name of the Service port.
    target_ports: BTreeMap<String, IntOrString>,
    /// Maximum local endpoints of a port; further pods are ignored.
    endpoints_max: usize,
}

impl Selector {
    /// Removes the endpoints on `node` from `routed`, and returns the selector that replaces them. A Service without
    /// a selector is left unchanged.
    pub fn extract(object: &core::Service, routed: &mut Service, node: &str) -> Option<Self> {
        let spec = object.spec.as_ref().filter(|_| routed.external_name.is_empty())?;
        let labels = spec.selector.clone().filter(|labels| !labels.is_empty())?;
        let ports = spec.ports.iter().flatten().take(limits::PORTS_MAX);
        let target_ports =
            ports.filter_map(|port| Some((port.name.clone().unwrap_or_default(), port.target_port.clone()?)));
        for port in &mut routed.ports {
            port.endpoints.retain(|endpoint| endpoint.node != node);
        }
        Some(Self {
            labels,
            target_ports: target_ports.collect(),
            endpoints_max: limits::endpoints_per_port(spec),
        })
    }

    /// Adds the selected pods to `service`, and returns how many of them are ready.
    pub fn add_endpoints(&self, service: &mut Service, pods: &LocalPods, node: &str) -> usize {
        let selected = pods.values().filter_map(|pod| Some((pod, self.endpoint(service, pod, node)?)));
        let selected: Vec<_> = selected.take(self.endpoints_max).collect();
        for (pod, endpoint) in &selected {
            let named = pod.object.spec.as_ref().map(named_ports).unwrap_or_default();
            let mut has_port = false;
            for port in &mut service.ports {
                if let Some(number) = self.target_port(port, &named) {
                    port.endpoints.push(Endpoint { port: number, ..endpoint.clone() });
                    has_port = true;
                }
            }
            // Pods that have none of the ports of a headless Service still get DNS records.
            if !has_port && service.cluster_ips.is_empty() {
                let name = String::new();
                let endpoints = vec![endpoint.clone()];
                service.ports.push(Port { name, protocol: Protocol::Tcp, port: 0, node_port: 0, endpoints });
            }
        }
        for port in &mut service.ports {
            port.endpoints.sort_by_key(|endpoint| (endpoint.address, endpoint.port, !endpoint.ready));
            port.endpoints.dedup_by_key(|endpoint| (endpoint.address, endpoint.port));
        }
        selected.iter().filter(|(_, endpoint)| endpoint.ready).count()
    }

    /// The endpoint of a selected pod, without a port.
    fn endpoint(&self, service: &Service, pod: &LocalPod, node: &str) -> Option<Endpoint> {
        let meta = &pod.object.metadata;
        let is_selected = meta.namespace.as_ref() == Some(&service.namespace)
            && self.labels.iter().all(|(key, value)| object::label(meta, key) == Some(value.as_str()));
        let address = pod.address.filter(|_| is_selected)?;
        let in_subdomain =
            pod.object.spec.as_ref().filter(|spec| spec.subdomain.as_ref() == Some(&service.name));
        let terminating = object::is_deleting(meta);
        Some(Endpoint {
            address,
            port: 0,
            node: node.to_owned(),
            hostname: in_subdomain.and_then(|spec| spec.hostname.clone()).unwrap_or_default(),
            ready: service.publish_not_ready || (pod.is_ready && !terminating),
            serving: pod.is_ready,
            terminating,
        })
    }

    fn target_port(&self, port: &Port, named: &[(String, Protocol, u16)]) -> Option<u16> {
        match self.target_ports.get(&port.name).filter(|_| port.port != 0) {
            None | Some(IntOrString::Int(0)) => Some(port.port),
            Some(IntOrString::Int(number)) => port_number(*number),
            Some(IntOrString::String(target)) => named
                .iter()
                .find(|(name, protocol, _)| name == target && *protocol == port.protocol)
                .map(|(.., number)| *number),
        }
    }
}
