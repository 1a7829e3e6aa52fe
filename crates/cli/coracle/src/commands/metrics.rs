//! The `/metrics` endpoint of standalone components, which has no TLS or authentication.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use axum::extract::RawQuery;
use axum::response::IntoResponse as _;
use coracle_client::{ClientMetrics, ClientOptions};
use coracle_metrics::{CONTENT_TYPE, Component, Registration, Registry};
use coracle_util::tasks::Tasks;
use http::{StatusCode, header};
use tokio_util::sync::CancellationToken;

use crate::cli::{MetricsArgs, Remote};

/// Maximum connections to the metrics port. A further one replaces the oldest of the heaviest client.
const CONNECTIONS_MAX: usize = 64;

/// The metrics of a standalone Kubernetes component.
pub(super) struct ComponentMetrics {
    pub(super) registry: Registry,
    _build_info: Registration,
}

impl ComponentMetrics {
    /// Creates the registry, and serves it until `stop` if `--metrics-bind-address` is set.
    pub(super) async fn start(
        arguments: &MetricsArgs,
        tasks: &mut Tasks,
        stop: &CancellationToken,
    ) -> Result<Self> {
        let registry = Registry::default();
        let _build_info = coracle_client::register_build_info(&registry, coracle_api::Version::CURRENT);
        if let Some(address) = arguments.metrics_bind_address {
            serve(address, registry.clone(), tasks, stop).await?;
        }
        Ok(Self { registry, _build_info })
    }

    /// Creates the API client of the command `name`, whose requests are recorded as those of `component`.
    pub(super) async fn client(
        &self,
        remote: &Remote,
        name: &str,
        component: Component,
    ) -> Result<kube::Client> {
        let options = ClientOptions::instrumented(name, &ClientMetrics::register(&self.registry, component));
        Ok(coracle_client::remote(&remote.kubeconfig, options).await?)
    }
}

/// Serves `registry` at `http://ADDRESS/metrics` until `stop`, and prints that URL.
pub(super) async fn serve(
    address: SocketAddr,
    registry: Registry,
    tasks: &mut Tasks,
    stop: &CancellationToken,
) -> Result<()> {
    let listener = tokio::net::TcpListener::bind(address)
        .await
        .with_context(|| format!("failed to listen for metrics requests on {address}"))?;
    println!("metrics: http://{}/metrics", listener.local_addr()?);
    let scrape = move |RawQuery(query): RawQuery| async move {
        match registry.scrape(query.as_deref()).await {
            Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
            Err(error) => (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
        }
    };
    let router = axum::Router::new().route("/metrics", axum::routing::get(scrape));
    let serving = super::listener::serve(listener, CONNECTIONS_MAX, router, stop.clone());
    tasks.spawn("metrics", async move {
        serving.await;
        anyhow::Ok(())
    });
    Ok(())
}
