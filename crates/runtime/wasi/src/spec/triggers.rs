//! Pod annotations that configure the MQTT and cron triggers of a Spin application.

use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};
use coracle_cri::{CRON_REQUIRES_SERVER, CRON_SCOPE, MQTT_SESSION};
use coracle_host_interfaces::cron::CronScope;

use super::SpecError;

/// `enabled`, which is the default, or `disabled`.
const TRIGGERS_ANNOTATION: &str = "runtime.coracle.dev/triggers";

/// A container's trigger settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TriggerSettings {
    pub(crate) is_enabled: bool,
    /// Identifies the container to brokers. It starts with the namespace.
    pub(crate) mqtt_session: String,
    pub(crate) cron_scope: CronScope,
    pub(crate) container: String,
}

impl TriggerSettings {
    pub(super) fn new(config: &ContainerConfig, sandbox: &PodSandboxConfig) -> Result<Self, SpecError> {
        let is_enabled = match sandbox.annotations.get(TRIGGERS_ANNOTATION).map(String::as_str) {
            None | Some("enabled") => true,
            Some("disabled") => false,
            Some(other) => {
                let problem = format!("invalid value {other:?}: expected enabled or disabled");
                return Err(SpecError::Annotation { name: TRIGGERS_ANNOTATION, problem });
            }
        };
        let cron_scope = match sandbox.annotations.get(CRON_SCOPE).map(String::as_str) {
            None | Some("application") => CronScope::Application {
                requires_server: sandbox.annotations.contains_key(CRON_REQUIRES_SERVER),
            },
            Some("node") => CronScope::Node,
            Some(other) => {
                let problem = format!("invalid value {other:?}: expected application or node");
                return Err(SpecError::Annotation { name: CRON_SCOPE, problem });
            }
        };
        let pod = sandbox.metadata.clone().unwrap_or_default();
        let name = sandbox.annotations.get(MQTT_SESSION).unwrap_or(&pod.name);
        let container = config.metadata.as_ref().map_or("", |container| container.name.as_str());
        let mqtt_session = format!("{}/{name}/{container}", pod.namespace);
        Ok(Self { is_enabled, mqtt_session, cron_scope, container: container.to_owned() })
    }
}
