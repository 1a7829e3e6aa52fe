//! ExecSync, and the streaming URLs for Exec, Attach and PortForward.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1 as cri;

use super::Cri;
use crate::node::{Container, NodeError};
use crate::profile;
use crate::running::Running;
use crate::streaming::{RequestedStreams, Session};

impl Cri {
    fn running_container(&self, id: &str) -> Result<(Arc<Container>, Running), NodeError> {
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
        let command = running.prepare_exec(request.cmd)?;
        // Zero or less means no timeout.
        let timeout = u64::try_from(request.timeout).ok().filter(|seconds| *seconds > 0);
        let output = command.start(false, false).await?.output(timeout.map(Duration::from_secs)).await?;
        Ok(cri::ExecSyncResponse { stdout: output.stdout, stderr: output.stderr, exit_code: output.code })
    }

    pub(super) async fn exec_url(&self, request: cri::ExecRequest) -> Result<String, NodeError> {
        let (_, running) = self.running_container(&request.container_id)?;
        // Resolve the command now, while a failure can still be reported as an HTTP status.
        let command = if profile::is_requested(&request.cmd) {
            running.prepare_profile(request.cmd)
        } else {
            running.prepare_exec(request.cmd)?
        };
        let requested = RequestedStreams {
            stdin: request.stdin,
            stdout: request.stdout,
            stderr: request.stderr && !request.tty,
            tty: request.tty,
        };
        let session = Session::Exec { command, requested };
        Ok(self.streaming.issue_url(session).await?)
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
        let (console, signals) = (Arc::downgrade(running.console()), container.signals.clone());
        let session = Session::Attach { console, signals, stdin_once, requested };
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
