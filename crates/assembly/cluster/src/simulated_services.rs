//! Finds the Service ports that only simulated containers serve, so that the API server can skip their webhooks and
//! APIServices where the image rule asks for it.
//!
//! Pod templates count as backends, because a webhook may have to admit its own first pod. A Service that loses all
//! backends or is deleted keeps its entry, because webhooks and APIServices outlive it when a namespace is deleted.

use std::collections::BTreeSet;

use coracle_client::{Informer, Informers};
use coracle_image_rules::{ImageRules, Rule};
use coracle_objects::object::is_finished;
use coracle_server::simulated::{PortSkips, SimulatedServices, Skips};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodTemplateSpec, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The number of entries beyond which those of deleted Services are dropped.
const SERVICES_MAX: usize = 10_000;
/// The most changes that are handled together.
const BATCH_MAX: usize = 1024;

/// The metadata and spec of a pod or a pod template.
type Backend<'a> = (&'a ObjectMeta, &'a PodSpec);

/// Keeps the API server's table up to date.
pub(crate) struct SimulatedServiceTracker {
    rules: ImageRules,
    table: SimulatedServices,
    services: Informer<Service>,
    pods: Informer<Pod>,
    deployments: Informer<Deployment>,
    stateful_sets: Informer<StatefulSet>,
    daemon_sets: Informer<DaemonSet>,
}

impl SimulatedServiceTracker {
    /// Returns `None` if no rule skips anything.
    pub(crate) fn new(rules: &ImageRules, table: &SimulatedServices, informers: &Informers) -> Option<Self> {
        rules.iter().any(|rule| skips_of(Some(rule)) != Skips::default()).then(|| Self {
            rules: rules.clone(),
            table: table.clone(),
            services: informers.get(),
            pods: informers.get(),
            deployments: informers.get(),
            stateful_sets: informers.get(),
            daemon_sets: informers.get(),
        })
    }

    /// Runs until the informers stop.
    pub(crate) async fn run(self) {
        let changes = stream::select_all([
            changed_namespaces(&self.services),
            changed_namespaces(&self.pods),
            changed_namespaces(&self.deployments),
            changed_namespaces(&self.stateful_sets),
            changed_namespaces(&self.daemon_sets),
        ]);
        let mut batches = changes.ready_chunks(BATCH_MAX);
        while let Some(batch) = batches.next().await {
            BTreeSet::from_iter(batch).iter().for_each(|namespace| self.update(namespace));
            self.table
                .prune(SERVICES_MAX, |namespace, name| self.services.get(Some(namespace), name).is_some());
        }
    }

    fn update(&self, namespace: &str) {
        let pods = self.pods.list_in(namespace);
        let deployments = self.deployments.list_in(namespace);
        let stateful_sets = self.stateful_sets.list_in(namespace);
        let daemon_sets = self.daemon_sets.list_in(namespace);
        let templates = (deployments.iter().map(|deployment| &deployment.spec.template))
            .chain(stateful_sets.iter().map(|set| &set.spec.template))
            .chain(daemon_sets.iter().map(|set| &set.spec.template));
        let live = pods.iter().filter(|pod| !is_finished(pod));
        let backends: Vec<Backend<'_>> = (live.filter_map(|pod| Some((&pod.metadata, pod.spec.as_ref()?))))
            .chain(templates.filter_map(template_backend))
            .collect();
        let rule_skips = |container: &Container| {
            let rule = self.rules.find(namespace, container.image.as_deref().unwrap_or_default());
            skips_of(rule.map(|rule| &**rule))
        };
        for service in self.services.list_in(namespace) {
            if let Some(ports) = port_skips(&service, &backends, &rule_skips) {
                self.table.set(namespace, service.metadata.name.as_deref().unwrap_or_default(), ports);
            }
        }
    }
}

fn changed_namespaces<K: coracle_client::Object>(informer: &Informer<K>) -> BoxStream<'static, String> {
    let changes = stream::unfold(informer.subscribe(), |mut changes| async move {
        let namespace = changes.next().await?.object().meta().namespace.clone();
        Some((namespace.unwrap_or_default(), changes))
    });
    changes.boxed()
}

fn template_backend(template: &PodTemplateSpec) -> Option<Backend<'_>> {
    template.metadata.as_ref().zip(template.spec.as_ref())
}

fn skips_of(rule: Option<&Rule>) -> Skips {
    let options = rule.and_then(Rule::simulation).unwrap_or_default();
    Skips { webhooks: options.skip_webhooks, api_services: options.skip_api_services }
}

/// What may be skipped at each port of a Service: what all containers behind it allow. Returns `None` if its selector
/// matches nothing.
fn port_skips(
    service: &Service,
    backends: &[Backend<'_>],
    rule_skips: &impl Fn(&Container) -> Skips,
) -> Option<PortSkips> {
    let spec = service.spec.as_ref()?;
    let Some(selector) = spec.selector.as_ref().filter(|selector| !selector.is_empty()) else {
        return Some(Vec::new());
    };
    let is_selected = |meta: &ObjectMeta| {
        selector
            .iter()
            .all(|(key, value)| meta.labels.as_ref().and_then(|labels| labels.get(key)) == Some(value))
    };
    let selected: Vec<&PodSpec> =
        backends.iter().filter(|(meta, _)| is_selected(meta)).map(|backend| backend.1).collect();
    let both = |a: Skips, b: Skips| Skips {
        webhooks: a.webhooks && b.webhooks,
        api_services: a.api_services && b.api_services,
    };
    let ports = spec.ports.iter().flatten().filter_map(|port| {
        let skips = selected.iter().flat_map(|pod| servers_of(pod, port)).map(rule_skips).reduce(both)?;
        (skips != Skips::default()).then_some((port.port, skips))
    });
    (!selected.is_empty()).then(|| ports.collect())
}

/// The containers that may serve a Service port: those that declare its target, or else all that keep running.
fn servers_of<'a>(pod: &'a PodSpec, port: &ServicePort) -> Vec<&'a Container> {
    let sidecars = pod
        .init_containers
        .iter()
        .flatten()
        .filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let all: Vec<&Container> = pod.containers.iter().chain(sidecars).collect();
    let declares = |container: &&Container| {
        container.ports.iter().flatten().any(|declared| match &port.target_port {
            Some(IntOrString::String(name)) => declared.name.as_ref() == Some(name),
            Some(IntOrString::Int(number)) => declared.container_port == *number,
            None => declared.container_port == port.port,
        })
    };
    let declaring: Vec<&Container> = all.iter().copied().filter(declares).collect();
    if declaring.is_empty() { all } else { declaring }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::serde_json::{self, Value, json};

    use super::*;

    /// The ports of a Service whose webhooks are skipped, given the containers of each of its pods.
    fn skipped_ports(pods: &[Value]) -> Option<Vec<i32>> {
        let ports = json!([{"port": 443, "targetPort": 9443}, {"port": 80, "targetPort": "metrics"}]);
        let service = json!({"spec": {"selector": {"app": "a"}, "ports": ports}});
        let template = |containers: &Value| -> PodTemplateSpec {
            let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": containers}});
            serde_json::from_value(template).unwrap()
        };
        let templates: Vec<PodTemplateSpec> = pods.iter().map(template).collect();
        let backends: Vec<_> = templates.iter().filter_map(template_backend).collect();
        let rule_skips =
            |container: &Container| Skips { webhooks: container.name == "simulated", api_services: false };
        let ports = port_skips(&serde_json::from_value(service).unwrap(), &backends, &rule_skips)?;
        Some(ports.into_iter().map(|(port, _)| port).collect())
    }

    // Threat model: Simulated containers
    #[test]
    fn skips_only_ports_without_a_real_backend() {
        let simulated = json!({"name": "simulated"});
        let real = json!({"name": "real"});
        let sidecar = json!({"name": "simulated", "ports": [{"name": "metrics", "containerPort": 8080}]});
        assert_eq!(skipped_ports(&[]), None);
        assert_eq!(skipped_ports(&[json!([simulated])]), Some(vec![443, 80]));
        assert_eq!(skipped_ports(&[json!([simulated]), json!([real])]), Some(vec![]));
        assert_eq!(skipped_ports(&[json!([real, sidecar])]), Some(vec![80]));
    }
}
