//! ExecSync, and the streaming URLs for Exec, Attach and PortForward.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;

use super::Cri;
use crate::node::{Container, NodeError};
use crate::streaming::{RequestedStreams, Session};
use crate::workload::Workload;

impl Cri {
    fn running_container(&self, id: &str) -> Result<(Arc<Container>, Arc<Workload>), NodeError> {
        let container = self.node.container(id)?;
        let workload = container.workload().filter(|_| container.is_running());
        let workload = workload.ok_or_else(|| {
            NodeError::WrongState(format!(
                "container {} is not running (state: {})",
                container.id,
                container.state().as_str_name()
            ))
        })?;
        Ok((container, workload))
    }

    /// Runs a command to completion (CRI `ExecSync`).
    pub(super) async fn run_exec_sync(
        &self,
        request: cri::ExecSyncRequest,
    ) -> Result<cri::ExecSyncResponse, NodeError> {
        let (_, workload) = self.running_container(&request.container_id)?;
        let command = workload.resolve_command(request.cmd).await?;
        // Zero or less means no timeout.
        let timeout = u64::try_from(request.timeout).ok().filter(|seconds| *seconds > 0);
        let output = workload.exec_sync(command, timeout.map(Duration::from_secs)).await?;
        Ok(cri::ExecSyncResponse { stdout: output.stdout, stderr: output.stderr, exit_code: output.code })
    }

    pub(super) async fn exec_url(&self, request: cri::ExecRequest) -> Result<String, NodeError> {
        let (_, workload) = self.running_container(&request.container_id)?;
        // Resolve the command now, while a failure can still be reported as an HTTP status.
        let command = workload.resolve_command(request.cmd).await?;
        let requested = RequestedStreams {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr && !request.tty,
            tty: request.tty,
        };
        let session = Session::Exec { workload: Arc::downgrade(&workload), command, requested };
        Ok(self.streaming.issue_url(session).await?)
    }

    pub(super) async fn attach_url(&self, request: cri::AttachRequest) -> Result<String, NodeError> {
        let (container, workload) = self.running_container(&request.container_id)?;
        let tty = container.config.tty;
        let requested = RequestedStreams {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr && !request.tty,
            tty,
        };
        let stdin_once = container.config.stdin_once;
        let session = Session::Attach { workload: Arc::downgrade(&workload), stdin_once, requested };
        Ok(self.streaming.issue_url(session).await?)
    }

    pub(super) async fn port_forward_url(
        &self,
        request: cri::PortForwardRequest,
    ) -> Result<String, NodeError> {
        let sandbox = self.node.sandbox(&request.pod_sandbox_id)?;
        let not_ready = || NodeError::WrongState(format!("pod sandbox {} is not ready", sandbox.id));
        let net = sandbox.net().ok_or_else(not_ready)?;
        let ports = request.port.iter().map(|port| u16::try_from(*port).ok().filter(|port| *port > 0));
        let ports = ports.collect::<Option<Vec<u16>>>();
        let ports = ports.ok_or_else(|| {
            NodeError::WrongState("invalid port: expected a number between 1 and 65535".into())
        })?;
        Ok(self.streaming.issue_url(Session::PortForward { net, ports }).await?)
    }
}
