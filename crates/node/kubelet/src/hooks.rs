//! Container lifecycle hooks (`postStart` and `preStop`). The caller waits for the hook to finish.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler};

use crate::cri::{CallError, Runtime};
use crate::probes::{AddressError, ProbeOutcome, http_get, resolve_address};

/// Maximum bytes of a failed command's output included in the error.
const OUTPUT_BYTES_MAX: usize = 1024;

/// A hook that failed or timed out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("missing hook handler: expected exec, httpGet or sleep")]
    NoHandler,
    #[error("hook timed out after {limit_s}s")]
    Timeout { limit_s: u64 },
    #[error("{command:?}: {source}")]
    Exec { command: String, source: CallError },
    #[error("{command:?} exited with {code}: {output}")]
    Exit { command: String, code: i32, output: String },
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The HTTP request got no response.
    #[error("{0}")]
    Http(String),
}

/// Runs a container's hook to completion.
pub(crate) async fn run(
    runtime: &Runtime,
    container_id: &str,
    container: &Container,
    ip: Option<&str>,
    hook: &LifecycleHandler,
    timeout: Duration,
) -> Result<(), HookError> {
    // Boxed to keep the caller's future small: most pods have no hooks.
    let handler = Box::pin(async {
        if let Some(action) = &hook.exec {
            let command = action.command.clone().unwrap_or_default();
            return exec(runtime, container_id, command, timeout).await;
        }
        if let Some(action) = &hook.http_get {
            if runtime.is_simulated(container_id) {
                return Ok(());
            }
            let (host, port) = resolve_address(container, ip, action.host.as_deref(), &action.port)?;
            // As upstream, any response counts as success, whatever its status.
            return match http_get(runtime, action, &host, port).await {
                Ok(_) | Err(ProbeOutcome::Success | ProbeOutcome::Warning(_)) => Ok(()),
                Err(
                    ProbeOutcome::Failure(message)
                    | ProbeOutcome::Refused(message)
                    | ProbeOutcome::Unknown(message),
                ) => Err(HookError::Http(message)),
            };
        }
        if let Some(action) = &hook.sleep {
            let seconds = u64::try_from(action.seconds).unwrap_or(0);
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            return Ok(());
        }
        Err(HookError::NoHandler)
    });
    let timed_out = HookError::Timeout { limit_s: timeout.as_secs() };
    tokio::time::timeout(timeout, handler).await.unwrap_or(Err(timed_out))
}

async fn exec(runtime: &Runtime, id: &str, command: Vec<String>, timeout: Duration) -> Result<(), HookError> {
    let name = command.join(" ");
    let response = match runtime.exec(id, command, timeout).await {
        Ok(response) => response,
        Err(source) => return Err(HookError::Exec { command: name, source }),
    };
    if response.exit_code == 0 {
        return Ok(());
    }
    let mut output = [response.stdout, response.stderr].concat();
    output.truncate(OUTPUT_BYTES_MAX);
    let output = String::from_utf8_lossy(&output).trim().to_owned();
    Err(HookError::Exit { command: name, code: response.exit_code, output })
}
