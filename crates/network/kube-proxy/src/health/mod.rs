//! Serves each Service's `healthCheckNodePort`, as kube-proxy does: 200 if the node has ready endpoints, 503
//! otherwise. The results come from [`plan`].

pub(crate) mod plan;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

use coracle_client::Informer;
use coracle_client::events::{Recorder, Type};
use coracle_http_server::{Body, Limits as HttpLimits};
use coracle_util::fair::{self, Client, Gate, Limits, Share, Socket};
use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::plan::HealthCheck;
use crate::problems::reference;

/// Maximum concurrent connections across all ports. Beyond it, those of the heaviest client are closed.
const CONNECTIONS_MAX: usize = 1024;
/// Event reason for a port that cannot be bound, as in kube-proxy.
const REASON: &str = "FailedToStartServiceHealthcheck";
/// Header with the number of local endpoints, by which load balancers can weight nodes (as in kube-proxy).
const WEIGHT: &str = "x-load-balancing-endpoint-weight";

/// The running health check servers.
pub(crate) struct HealthServers {
    recorder: Recorder,
    gate: Gate,
    servers: HashMap<SocketAddr, HealthServer>,
    /// Bind errors by address.
    failed: HashMap<SocketAddr, String>,
}

struct HealthServer {
    check: watch::Sender<HealthCheck>,
    _task: AbortOnDropHandle<()>,
    _share: Share,
}

impl HealthServers {
    pub(crate) fn new(recorder: Recorder) -> Self {
        let gate = Gate::new(Limits::connections(CONNECTIONS_MAX));
        Self { recorder, gate, servers: HashMap::new(), failed: HashMap::new() }
    }

    /// Whether any port failed to bind and needs a retry.
    pub(crate) fn any_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Serves exactly `checks`, at `ip`.
    pub(crate) async fn update(
        &mut self,
        ip: IpAddr,
        checks: BTreeMap<u16, HealthCheck>,
        services: &Informer<Service>,
    ) {
        let checks: HashMap<SocketAddr, HealthCheck> =
            checks.into_iter().map(|(port, check)| (SocketAddr::new(ip, port), check)).collect();
        self.servers.retain(|address, _| checks.contains_key(address));
        self.failed.retain(|address, _| checks.contains_key(address));
        for (address, check) in checks {
            if let Some(server) = self.servers.get(&address) {
                server.check.send_if_modified(|current| std::mem::replace(current, check.clone()) != check);
                continue;
            }
            match bind(address, &check.namespace).await {
                Ok((listener, share)) => {
                    self.failed.remove(&address);
                    let (check, receiver) = watch::channel(check);
                    let task =
                        AbortOnDropHandle::new(tokio::spawn(serve(listener, self.gate.clone(), receiver)));
                    self.servers.insert(address, HealthServer { check, _task: task, _share: share });
                }
                Err(error) => {
                    let cause = error.to_string();
                    if self.failed.insert(address, cause.clone()).as_ref() != Some(&cause)
                        && let Some(service) = services.get(Some(&check.namespace), &check.service)
                    {
                        let message = format!("health check server failed to listen on {address}: {cause}");
                        self.recorder.event(&reference(&service), Type::Warning, REASON, &message);
                    }
                }
            }
        }
    }
}

async fn bind(address: SocketAddr, namespace: &str) -> std::io::Result<(TcpListener, Share)> {
    let share = fair::listening_socket(namespace)?;
    Ok((TcpListener::bind(address).await?, share))
}

async fn serve(listener: TcpListener, gate: Gate, receiver: watch::Receiver<HealthCheck>) {
    loop {
        let (stream, from) = fair::accept(&listener).await;
        let client = Client::new(receiver.borrow().namespace.as_str(), from.ip());
        if let Some(socket) = gate.admit(stream, client) {
            tokio::spawn(serve_connection(socket, receiver.clone()));
        }
    }
}

async fn serve_connection(stream: Socket, receiver: watch::Receiver<HealthCheck>) {
    let mut changes = receiver.clone();
    let handler = coracle_http_server::handler(move |_| {
        let response = health_response(&receiver.borrow());
        std::future::ready(response.map(Body::from))
    });
    let connection = coracle_http_server::serve(
        Box::new(stream),
        handler,
        HttpLimits::HEALTH,
        None,
        &CancellationToken::new(),
    );
    tokio::select! {
        () = connection => {}
        // No Service uses this port any more.
        () = async { while changes.changed().await.is_ok() {} } => {}
    }
}

fn health_response(check: &HealthCheck) -> Response<String> {
    let body = json!({
        "service": { "namespace": check.namespace, "name": check.service },
        "localEndpoints": check.local_endpoints,
        "serviceProxyHealthy": true,
    });
    let mut response = Response::new(body.to_string());
    if check.local_endpoints == 0 {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(WEIGHT, HeaderValue::from(check.local_endpoints));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_without_endpoints_reports_unhealthy() {
        let check =
            |local_endpoints| HealthCheck { namespace: "ns".into(), service: "web".into(), local_endpoints };
        let none = health_response(&check(0));
        let two = health_response(&check(2));
        assert_eq!((none.status().as_u16(), two.status().as_u16()), (503, 200));
        assert_eq!(two.headers()[WEIGHT], "2");
        let actual: serde_json::Value = serde_json::from_str(two.body()).unwrap();
        assert_eq!(
            actual,
            json!({"service": {"namespace": "ns", "name": "web"}, "localEndpoints": 2, "serviceProxyHealthy": true})
        );
    }
}
