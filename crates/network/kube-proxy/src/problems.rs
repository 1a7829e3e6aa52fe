//! Reports node ports and load balancer ports that could not be opened, as events on their Services. A
//! problem is reported when it appears or changes, not on every sync.

use coracle_client::Informer;
use coracle_client::events::{Recorder, Type};
use coracle_cri::network::v1::PortProblem;
use k8s_openapi::api::core::v1::{ObjectReference, Service};
use tracing::warn;

/// The problems of the last sync.
pub(crate) struct PortProblems {
    recorder: Recorder,
    reported: Vec<PortProblem>,
}

impl PortProblems {
    pub(crate) fn new(recorder: Recorder) -> Self {
        Self { recorder, reported: Vec::new() }
    }

    /// Whether any port should be retried. One with a fallback is not, since a process never gains
    /// privileges.
    pub(crate) fn needs_retry(&self) -> bool {
        self.reported.iter().any(|problem| problem.fallback_port == 0)
    }

    /// Records an event on each of these Services, by namespace and name. The recorder limits repetitions.
    pub(crate) fn report_unrouted(&self, services: &Informer<Service>, unrouted: &[(String, String)]) {
        for service in unrouted.iter().filter_map(|(namespace, name)| services.get(Some(namespace), name)) {
            let message = "The Service is not routed: its namespace has too many ports and endpoints";
            self.recorder.event(&reference(&service), Type::Warning, "ServiceTooLarge", message);
        }
    }

    /// Records a sync's problems and reports the new ones.
    pub(crate) fn update(&mut self, services: &Informer<Service>, problems: Vec<PortProblem>) {
        for problem in problems.iter().filter(|problem| !self.reported.contains(problem)) {
            warn!(
                namespace = problem.namespace,
                service = problem.service,
                port = problem.node_port,
                message = problem.message,
                "failed to open Service port"
            );
            let Some(service) = services.get(Some(&problem.namespace), &problem.service) else {
                continue;
            };
            let (reason, message) = describe(problem);
            self.recorder.event(&reference(&service), Type::Warning, reason, &message);
        }
        self.reported = problems;
    }
}

/// The reason and the message of the event.
fn describe(problem: &PortProblem) -> (&'static str, String) {
    let PortProblem { node_port: port, message, fallback_port, .. } = problem;
    match (problem.is_load_balancer, fallback_port) {
        (false, _) => ("NodePortUnavailable", format!("node port {port}: {message}")),
        (true, 0) => ("LoadBalancerPortUnavailable", format!("port {port}: {message}")),
        (true, _) => {
            let advice = "to allow it, run `sudo sysctl net.ipv4.ip_unprivileged_port_start=80` on the node and \
                 restart Coracle";
            (
                "LoadBalancerPortFallback",
                format!("port {port} is served at {fallback_port}: {message}; {advice}"),
            )
        }
    }
}

/// The object reference for events about a Service.
pub(crate) fn reference(service: &Service) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Service".to_owned()),
        namespace: service.metadata.namespace.clone(),
        name: service.metadata.name.clone(),
        uid: service.metadata.uid.clone(),
        resource_version: service.metadata.resource_version.clone(),
        ..ObjectReference::default()
    }
}
