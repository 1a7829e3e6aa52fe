//! Applies image rules to a pod's containers, and makes that visible in an event and a pod condition.
//!
//! A container keeps its rule until its image changes. A simulated container gets nothing from the machine: no
//! mounts, host ports or host namespaces.

use std::io::{self, Write as _};
use std::sync::Arc;

use coracle_client::events::Type;
use coracle_cri::runtime::v1 as cri;
use coracle_image_rules::{Action, ImageRules, Rule, Simulate, report};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodStatus, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::PodWorkers;
use super::simulation::{Check, checks_volume};
use super::worker::PodState;
use crate::config::Config;
use crate::convert;
use crate::identity::PodId;
use crate::plan::containers;
use crate::volumes::MountError;

/// The reason of the event.
const APPLIED: &str = "ImageRuleApplied";
/// The type of the pod condition. The console shows its message.
const CONDITION: &str = "coracle.dev/ImageRuleApplied";

/// The rules of one pod's containers. Empty on a node without rules.
#[derive(Clone, Default)]
pub(super) struct PodRules(Vec<Match>);

#[derive(Clone)]
struct Match {
    container: String,
    image: String,
    rule: Option<Arc<Rule>>,
}

impl PodRules {
    /// Matches the containers that are new or have a new image. Returns whether a container that is not simulated may
    /// now need volumes that were left out.
    pub(super) fn update(&mut self, rules: &ImageRules, pod: &Pod, ephemeral: &[Container]) -> bool {
        if rules.is_empty() {
            return false;
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let was_simulating = self.simulates_any();
        let mut is_changed = false;
        let all = pod.spec.iter().flat_map(containers).map(|(_, container)| container).chain(ephemeral);
        let matches = all.map(|container| {
            let image = container.image.clone().unwrap_or_default();
            let known =
                self.0.iter().find(|matched| matched.container == container.name && matched.image == image);
            is_changed |= known.is_none();
            known.cloned().unwrap_or_else(|| Match {
                container: container.name.clone(),
                rule: rules.find(namespace, &image).cloned(),
                image,
            })
        });
        self.0 = matches.collect();
        was_simulating && is_changed
    }

    /// Whether any container is a host command.
    pub(super) fn has_host_command(&self) -> bool {
        self.0
            .iter()
            .filter_map(|matched| matched.rule.as_deref())
            .any(|rule| matches!(rule.action, Action::HostCommand(_)))
    }

    /// The rule that applies to a container.
    pub(super) fn of(&self, container: &str) -> Option<&Rule> {
        self.0.iter().find(|matched| matched.container == container)?.rule.as_deref()
    }

    /// A container's options if it is simulated.
    pub(super) fn simulation(&self, container: &str) -> Option<Simulate> {
        self.of(container)?.simulation()
    }

    /// Whether nothing in the pod runs.
    pub(super) fn simulates_all(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(Match::is_simulated)
    }

    fn simulates_any(&self) -> bool {
        self.0.iter().any(Match::is_simulated)
    }

    /// The pod without the volumes that only simulated containers mount and do not check.
    pub(super) fn with_needed_volumes(
        &self,
        config: &Config,
        pod: &Arc<Pod>,
        ephemeral: &[Container],
    ) -> Arc<Pod> {
        let Some(spec) = pod.spec.as_ref().filter(|_| self.simulates_any()) else { return Arc::clone(pod) };
        let needs = |container: &Container, volume: &Volume| {
            mounts(container, &volume.name)
                && self
                    .simulation(&container.name)
                    .is_none_or(|options| checks_volume(config, options, volume))
        };
        let is_needed = |volume: &Volume| {
            containers(spec)
                .map(|(_, container)| container)
                .chain(ephemeral)
                .any(|container| needs(container, volume))
        };
        let mut reduced = Pod::clone(pod);
        if let Some(volumes) = reduced.spec.as_mut().and_then(|spec| spec.volumes.as_mut()) {
            volumes.retain(is_needed);
        }
        Arc::new(reduced)
    }

    /// The check that caused a volume's setup to fail, if only simulated containers mount the volume.
    pub(super) fn failed_check(&self, pod: &Pod, error: &MountError) -> Option<Check> {
        let spec = pod.spec.as_ref().filter(|_| self.simulates_any())?;
        let (MountError::Content { volume, .. }
        | MountError::Io { volume, .. }
        | MountError::Unsupported { volume, .. }) = error
        else {
            return None;
        };
        if containers(spec)
            .any(|(_, container)| mounts(container, volume) && self.simulation(&container.name).is_none())
        {
            return None;
        }
        spec.volumes.iter().flatten().find(|candidate| candidate.name == *volume).map(Check::of)
    }

    /// Adds the condition that names the applied rules to `status`. `stored` is the pod's last status.
    pub(super) fn add_condition(&self, status: &mut PodStatus, stored: &PodStatus, now: Timestamp) {
        let describe = |matched: &Match| {
            Some(format!("{}: {}", matched.container, matched.rule.as_ref()?.describe(&matched.image)))
        };
        let messages: Vec<String> = self.0.iter().filter_map(describe).collect();
        let stored = stored.conditions.iter().flatten().find(|condition| condition.type_ == CONDITION);
        if messages.is_empty() && stored.is_none() {
            return;
        }
        let value = if messages.is_empty() { "False" } else { "True" };
        let since = stored
            .filter(|condition| condition.status == value)
            .and_then(|condition| condition.last_transition_time.clone());
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != CONDITION);
        conditions.push(PodCondition {
            type_: CONDITION.to_owned(),
            status: value.to_owned(),
            reason: self.reason().map(str::to_owned),
            message: (!messages.is_empty()).then(|| messages.join("; ")),
            last_transition_time: since.or_else(|| Timestamp::from_second(now.as_second()).ok().map(Time)),
            ..PodCondition::default()
        });
    }

    /// Names the action that is furthest from running the image.
    fn reason(&self) -> Option<&'static str> {
        let rules = self.0.iter().filter_map(|matched| matched.rule.as_deref());
        let ranked = rules.map(|rule| match rule.action {
            Action::Simulate(_) => (0, "Simulated"),
            Action::HostCommand(_) => (1, "HostCommand"),
            Action::Substitute(_) => (2, "Substituted"),
        });
        ranked.min().map(|(_, reason)| reason)
    }
}

impl Match {
    fn is_simulated(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.simulation().is_some())
    }
}

fn mounts(container: &Container, volume: &str) -> bool {
    container.volume_mounts.iter().flatten().any(|mount| mount.name == volume)
}

/// Records the event that a rule applies to a container that is about to start.
pub(super) fn announce(
    workers: &PodWorkers,
    id: &PodId,
    state: &PodState,
    container: &Container,
    rule: &Rule,
) {
    let message = rule.describe(container.image.as_deref().unwrap_or_default());
    workers.events.pod_event(id, state.field_path(&container.name), Type::Normal, APPLIED, &message);

    // Simulated containers are recorded when they start.
    if let Some(file) = &workers.config.settings.simulation_report
        && !matches!(rule.action, Action::Simulate(_))
        && let Err(error) = report::append_replaced(file, container.image.as_deref().unwrap_or_default())
    {
        tracing::warn!(%error, "failed to record a replaced image");
    }
}

/// Removes all access to the host from the sandbox of a pod in which nothing runs.
pub(super) fn isolate_sandbox(config: &mut cri::PodSandboxConfig) {
    config.port_mappings.clear();
    if let Some(security) = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut()) {
        security.namespace_options = Some(cri::NamespaceOption::default());
    }
}

/// Writes the only line of a simulated container's log, and adds the container to the cluster's record.
pub(super) fn record_simulation(
    config: &Config,
    id: &PodId,
    container: &Container,
    attempt: u32,
    rule: &Rule,
) -> io::Result<()> {
    let name = &container.name;
    let image = container.image.as_deref().unwrap_or_default();
    let dir = id.log_dir(&config.log_dir);
    std::fs::create_dir_all(dir.join(name))?;
    let line = format!("{} stdout F {}\n", Timestamp::now(), rule.describe(image));
    std::fs::File::create(dir.join(convert::log_path(name, attempt)))?.write_all(line.as_bytes())?;
    let Some(file) = &config.settings.simulation_report else { return Ok(()) };
    report::append(file, image, &format!("{}/{}/{name}", id.namespace, id.name))
}
