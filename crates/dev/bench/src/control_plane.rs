//! A control plane with an administrator's client, for the differential tests.

use std::path::Path;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use coracle_hint::WithHint as _;
use futures::StreamExt as _;
use futures::stream::{self, LocalBoxStream};
use http::{Method, Response, StatusCode};
use serde_json::Value;

use crate::client::{Api, Format};
use crate::programs::{Build, find_on_path};
use crate::results::Subject;
use crate::servers::{SERVICE_RANGE, Server};
use crate::system::{RELAXED, System};

/// The components that a control plane runs. It never has nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Components {
    /// The API server and its datastore.
    ApiServer,
    /// Also the controllers and the scheduler.
    All,
}

/// A running Kubernetes or Coracle, whose processes are killed on drop.
pub struct ControlPlane {
    api: Api,
    server: Server,
}

impl ControlPlane {
    /// Starts etcd and the components of Kubernetes that are on PATH.
    ///
    /// # Errors
    /// If a program is missing, or does not become ready.
    pub async fn kubernetes(components: Components) -> Result<Self> {
        let find = |name: &str| {
            find_on_path(name)
                .with_context(|| format!("failed to find {name} on PATH"))
                .hint("install etcd, and the package kubernetes-server from conda-forge")
        };
        let mut server = Server::kubernetes(&find("etcd")?, &find("kube-apiserver")?).await?;
        if components == Components::All {
            server.add_scheduler(&find("kube-scheduler")?)?;
            server.add_controller_manager(&find("kube-controller-manager")?)?;
        }
        Ok(Self { api: server.admin().await?, server })
    }

    /// Starts Coracle with the same settings, emulating a Kubernetes `version` such as `1.34`.
    ///
    /// # Errors
    /// If it does not become ready.
    pub async fn coracle(binary: &Path, components: Components, version: &str) -> Result<Self> {
        let build = Build { subject: Subject::Coracle, path: std::path::absolute(binary)? };
        let mut arguments = if components == Components::All {
            vec!["server"]
        } else {
            vec!["server", "apiserver", "--controllers="]
        };
        arguments.extend(["--emulated-version", version, "--service-cidr", SERVICE_RANGE]);
        let server = Server::coracle(System::new()?, &build, &arguments).await?;
        Ok(Self { api: server.admin().await?, server })
    }

    /// Sends a request that accepts JSON, and returns the response, whatever its status. If the server resets the
    /// stream, as kube-apiserver does when a handler panics, the status is 502.
    ///
    /// # Errors
    /// If a component has exited, or the request times out.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<Response<Bytes>> {
        match self.api.exchange(method, path, content_type, body).await {
            Err(error) if error.is::<hyper::Error>() => {
                self.server.system.ensure_running()?;
                Ok(Response::builder().status(StatusCode::BAD_GATEWAY).body(format!("{error:#}").into())?)
            }
            response => response,
        }
    }

    /// Watches the collections at `paths`, each of which has a query, on a dedicated connection.
    ///
    /// # Errors
    /// If a watch is rejected. The stream has an error if a watch closes, or has no event for two minutes.
    pub async fn watch(&self, paths: &[String]) -> Result<LocalBoxStream<'static, Result<Value>>> {
        let api = self.server.admin().await?;
        let mut streams = Vec::new();
        for path in paths {
            let events = stream::try_unfold(api.watch(path, Format::Json).await?, async |mut watch| {
                let event = serde_json::from_slice(&watch.next().await?)?;
                anyhow::Ok(Some((event, watch)))
            });
            streams.push(events.boxed_local());
        }
        Ok(stream::select_all(streams).boxed_local())
    }

    /// Retries `attempt` until it succeeds.
    ///
    /// # Errors
    /// If a component exits, or two minutes pass.
    pub async fn wait_for(&self, what: &str, attempt: impl AsyncFn() -> Result<()>) -> Result<()> {
        self.server.system.wait_for(what, RELAXED, attempt).await
    }
}
