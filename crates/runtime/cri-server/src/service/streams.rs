//! ExecSync, and the streaming URLs for Exec, Attach and PortForward.

use std::sync::Arc;
use std::time::Duration;

use coracle_containers::backend::{RunningContainer, SessionKind};
use coracle_containers::streaming::{RequestedStreams, Session};
use coracle_cri::runtime::v1 as cri;

use super::Cri;
use crate::error::NodeError;
use crate::node::Container;

impl Cri {
    fn running_container(&self, id: &str) -> Result<(Arc<Container>, Arc<dyn RunningContainer>), NodeError> {
        let container = self.node.container(id)?;
        let running = container.running().filter(|_| container.is_running());
        let running = running.ok_or_else(|| {
            NodeError::WrongState(format!(
                "container {} is not running (state: {})",
                container.id,
                container.state().as_str_name()
            ))
        })?;
        Ok((container, running))
    }

    /// Runs a command to completion (CRI `ExecSync`). Probes and hooks use this call without the permission to exec,
    /// so it does not offer profiles.
    pub(super) async fn run_exec_sync(
        &self,
        request: cri::ExecSyncRequest,
    ) -> Result<cri::ExecSyncResponse, NodeError> {
        let (_, running) = self.running_container(&request.container_id)?;
        // Zero or less means no timeout.
        let timeout = u64::try_from(request.timeout).ok().filter(|seconds| *seconds > 0);
        let output = running.exec_sync(request.cmd, timeout.map(Duration::from_secs)).await?;
        Ok(cri::ExecSyncResponse { stdout: output.stdout, stderr: output.stderr, exit_code: output.code })
    }

    pub(super) async fn exec_url(&self, request: cri::ExecRequest) -> Result<String, NodeError> {
        let (container, running) = self.running_container(&request.container_id)?;
        let requested = RequestedStreams {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr && !request.tty,
            tty: request.tty,
        };
        let session = Session::Exec(running.open_session(SessionKind::Exec(request.cmd), requested).await?);
        self.issue_url(&container.sandbox_id, session).await
    }

    pub(super) async fn attach_url(&self, request: cri::AttachRequest) -> Result<String, NodeError> {
        let (container, running) = self.running_container(&request.container_id)?;
        let tty = container.config.tty;
        let requested = RequestedStreams {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr && !request.tty,
            tty,
        };
        let stdin_once = container.config.stdin_once;
        let session =
            Session::Attach(running.open_session(SessionKind::Attach { stdin_once }, requested).await?);
        self.issue_url(&container.sandbox_id, session).await
    }

    pub(super) async fn port_forward_url(
        &self,
        request: cri::PortForwardRequest,
    ) -> Result<String, NodeError> {
        let sandbox = self.node.sandbox(&request.pod_sandbox_id)?;
        let net = sandbox.net()?;
        let ports = request.port.iter().map(|port| u16::try_from(*port).ok().filter(|port| *port > 0));
        let ports = ports.collect::<Option<Vec<u16>>>();
        let ports = ports.ok_or_else(|| {
            NodeError::WrongState("invalid port: expected a number between 1 and 65535".into())
        })?;
        self.issue_url(&sandbox.id, Session::PortForward { net, ports }).await
    }

    async fn issue_url(&self, sandbox_id: &str, session: Session) -> Result<String, NodeError> {
        let sandbox = self.node.sandbox(sandbox_id)?;
        let namespace = sandbox.config.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        Ok(self.streaming.issue_url(namespace, session).await?)
    }
}
