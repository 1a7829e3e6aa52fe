//! Creates a pod's sandbox.

use coracle_client::Api;
use coracle_client::events::Type;
use coracle_cri::{CRON_REQUIRES_SERVER, PREVIOUS_ADDRESS};
use coracle_objects::object;
use coracle_objects::pod::reason;
use coracle_objects::well_known::RETAIN_LOGS_AS;
use k8s_openapi::api::node::v1::RuntimeClass;

use super::worker::PodState;
use super::{PodWorkers, image_rules};
use crate::cri::CallError;
use crate::identity::FQDN_BYTES_MAX;
use crate::logs::retained;
use crate::objects::{FetchError, fetch_with_timeout};
use crate::plan::{Sandbox, unsupported};
use crate::pods::PodEntry;
use crate::{checkpoint, convert};

/// A failure to create a sandbox. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(super) enum SandboxError {
    #[error("the pod has no spec")]
    NoSpecification,
    #[error(
        "hostNetwork is not allowed on this node: an administrator must start the node with \
         --allow-host-network"
    )]
    HostNetwork,
    #[error(
        "failed to construct FQDN from pod hostname and cluster domain, FQDN {name} is too long \
         ({FQDN_BYTES_MAX} is the max characters, {} characters requested)",
        name.len()
    )]
    HostnameTooLong { name: String },
    #[error(transparent)]
    RuntimeClass(#[from] FetchError),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Creates the pod's sandbox once the node is ready.
pub(super) async fn create(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    attempt: u32,
) -> Result<Sandbox, SandboxError> {
    // Creation would fail until the node has its pod CIDR. The sender outlives the workers, so this wait
    // cannot end early.
    let _ = workers.node.ready.subscribe().wait_for(|ready| *ready).await;
    super::delay(&workers.config).await;
    let Some(spec) = state.pod.spec.as_ref() else {
        return Err(SandboxError::NoSpecification);
    };
    let is_simulated = state.rules.simulates_all();
    if spec.host_network == Some(true) && !workers.config.settings.allow_host_network && !is_simulated {
        return Err(SandboxError::HostNetwork);
    }
    if attempt == 0 && !is_simulated {
        let ignored = unsupported::unsupported_fields(spec);
        if !ignored.is_empty() {
            workers.events.pod_event(
                &entry.id,
                None,
                Type::Warning,
                reason::NOT_SUPPORTED,
                &ignored.join("; "),
            );
        }
    }
    let handler = runtime_handler(workers, &entry.id.uid, spec.runtime_class_name.as_deref()).await?;
    let mut config = convert::sandbox_config(&workers.config, &entry.id, &state.pod, spec, attempt);
    if is_simulated {
        image_rules::isolate_sandbox(&mut config);
    }
    // An offline node cannot report a new address, and its saved routes lead to the old one.
    let previous = state.pod.status.as_ref().and_then(|status| status.pod_ip.clone());
    match previous.filter(|_| workers.node.is_autonomous(&workers.config)) {
        Some(address) => config.annotations.insert(PREVIOUS_ADDRESS.to_owned(), address),
        None => config.annotations.remove(PREVIOUS_ADDRESS),
    };
    if workers.node.is_declared_autonomous(&workers.config) {
        config.annotations.remove(CRON_REQUIRES_SERVER);
    } else {
        config.annotations.insert(CRON_REQUIRES_SERVER.to_owned(), "true".to_owned());
    }
    if config.hostname.len() > FQDN_BYTES_MAX {
        return Err(SandboxError::HostnameTooLong { name: config.hostname });
    }
    if let Some(group) = object::annotation(&state.pod.metadata, RETAIN_LOGS_AS)
        && workers.config.is_real_node()
        && let Err(error) = retain_logs(entry.id.log_dir(&workers.config.log_dir), group.to_owned()).await
    {
        let message = format!("Failed to apply {RETAIN_LOGS_AS}: {error}");
        workers.events.pod_event(&entry.id, None, Type::Warning, "FailedLogRetention", &message);
    }
    let id = workers.runtime.run_sandbox(config, handler).await?;
    let status = workers.runtime.sandbox_status(&id).await?;
    Ok(convert::sandbox(&status, &state.clock))
}

async fn retain_logs(pod_dir: std::path::PathBuf, group: String) -> std::io::Result<()> {
    tokio::task::spawn_blocking(move || retained::mark(&pod_dir, &group)).await?
}

/// The handler of a pod's RuntimeClass; empty for the default. Uses the pod's checkpoint if the API server is
/// unavailable.
pub(super) async fn runtime_handler(
    workers: &PodWorkers,
    uid: &str,
    class: Option<&str>,
) -> Result<String, FetchError> {
    let Some(class) = class.filter(|name| !name.is_empty()) else { return Ok(String::new()) };
    let saved = || checkpoint::load_runtime_handler(&workers.config, uid);
    if let Some(handler) = workers.node.is_standalone().then(saved).flatten() {
        return Ok(handler);
    }
    let api: Api<RuntimeClass> = Api::all(workers.client.clone());
    match fetch_with_timeout(format!("RuntimeClass \"{class}\""), api.get(class)).await {
        Ok(found) => {
            checkpoint::save_runtime_handler(&workers.config, uid, &found.handler);
            Ok(found.handler)
        }
        Err(error) if error.is_outage() => saved().ok_or(error),
        Err(error) => Err(error),
    }
}
