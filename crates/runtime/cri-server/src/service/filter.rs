//! The filters of list requests: every field that is set must match.

use std::collections::HashMap;

use coracle_cri::runtime::v1 as cri;

use crate::node::{Container, Sandbox};

pub(super) fn matches_sandbox(filter: Option<&cri::PodSandboxFilter>, sandbox: &Sandbox) -> bool {
    filter.is_none_or(|filter| {
        matches_id(&filter.id, &sandbox.id)
            && filter.state.as_ref().is_none_or(|requested| requested.state() == sandbox.state())
            && matches_labels(&filter.label_selector, &sandbox.config.labels)
    })
}

pub(super) fn matches_container(filter: Option<&cri::ContainerFilter>, container: &Container) -> bool {
    filter.is_none_or(|filter| {
        matches_id(&filter.id, &container.id)
            && matches_id(&filter.pod_sandbox_id, &container.sandbox_id)
            && filter.state.as_ref().is_none_or(|requested| requested.state() == container.state())
            && matches_labels(&filter.label_selector, &container.config.labels)
    })
}

pub(super) fn matches_container_stats(
    filter: Option<&cri::ContainerStatsFilter>,
    container: &Container,
) -> bool {
    filter.is_none_or(|filter| {
        matches_id(&filter.id, &container.id)
            && matches_id(&filter.pod_sandbox_id, &container.sandbox_id)
            && matches_labels(&filter.label_selector, &container.config.labels)
    })
}

pub(super) fn matches_sandbox_stats(filter: Option<&cri::PodSandboxStatsFilter>, sandbox: &Sandbox) -> bool {
    filter.is_none_or(|filter| {
        matches_id(&filter.id, &sandbox.id) && matches_labels(&filter.label_selector, &sandbox.config.labels)
    })
}

/// Matches by id prefix, as command-line tools expect.
fn matches_id(requested: &str, id: &str) -> bool {
    id.starts_with(requested)
}

fn matches_labels(requested: &HashMap<String, String>, labels: &HashMap<String, String>) -> bool {
    requested.iter().all(|(key, value)| labels.get(key) == Some(value))
}
