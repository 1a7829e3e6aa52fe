//! Connects runs to the API server and the kubelets, and elects the server that runs the Run controller.
//!
//! The controller needs a server's connections to the nodes. It has a separate Lease, because the controller manager's
//! leader can be another process.

use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::response::IntoResponse as _;
use coracle_apiserver::config::Kubelets;
use coracle_client::Informers;
use coracle_client::leader::{self, Elector};
use coracle_json::ToJson as _;
use coracle_runs::{Config, Handler, Nodes, Runs};
use coracle_util::io::BoxIo;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use k8s_openapi::api::core::v1::Node;
use tokio_util::sync::CancellationToken;

/// The name of the Run controller's leader Lease in `kube-system`.
pub(crate) const LEASE: &str = "coracle-run-controller";

/// Creates the runs of the server whose data directory is `dir`.
pub(crate) fn new(
    handler: Handler,
    informers: Informers,
    kubelets: Kubelets,
    dir: &Path,
    shutdown: CancellationToken,
) -> Runs {
    let nodes = Arc::new(KubeletNodes(kubelets));
    Runs::new(Config { handler, informers, nodes, spool_dir: dir.join("spool"), shutdown })
}

/// Runs the Run controller whenever this server is its leader. A cluster that does not use runs holds no election.
pub(crate) async fn control(
    runs: Runs,
    mut elector: Elector,
    stop: CancellationToken,
) -> Result<(), leader::Error> {
    if stop.run_until_cancelled(runs.wait_until_used()).await.is_none() {
        return Ok(());
    }
    let term = move |stop: CancellationToken| runs.control(stop).map(Ok::<(), leader::Error>);
    elector.run_every_term(stop, term).await
}

/// Returns a handler that responds with 503 once `handler` is dropped.
///
/// The API server owns the runs through its mount. It would never be freed if they or their informers kept it alive.
pub(crate) fn weak_handler(handler: &Handler) -> Handler {
    let weak = Arc::downgrade(handler);
    Arc::new(move |request| match weak.upgrade() {
        Some(handler) => handler(request),
        None => std::future::ready(Ok(StatusCode::SERVICE_UNAVAILABLE.into_response())).boxed(),
    })
}

struct KubeletNodes(Kubelets);

impl Nodes for KubeletNodes {
    fn connect<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move {
            let node = node.to_value().map_err(io::Error::other)?;
            self.0.connect(&node).await
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http::Request;

    use super::*;

    #[tokio::test]
    async fn weak_handler_does_not_keep_the_server_alive() {
        let handler: Handler = Arc::new(|_| std::future::ready(Ok(StatusCode::OK.into_response())).boxed());
        let weak = weak_handler(&handler);
        assert_eq!(weak(Request::new(Body::empty())).await.unwrap().status(), StatusCode::OK);

        drop(handler);
        assert_eq!(
            weak(Request::new(Body::empty())).await.unwrap().status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
    }
}
