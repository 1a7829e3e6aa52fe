//! User configuration of fake nodes: capacity, zones and container behavior.

use std::collections::BTreeMap;
use std::str::FromStr;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::plan::quantity;
use crate::plan::stage::{Stage, StartTooSlow};

/// Maximum pods per node: the usable addresses of its pod CIDR.
pub(crate) const PODS_MAX: u8 = 253;

/// The file of `--fake-nodes-config`.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FakeSpec {
    /// Node groups, assigned round-robin.
    pub nodes: Vec<NodeGroup>,
    /// Zones, assigned round-robin.
    pub zones: Vec<String>,
    /// Simulated container behavior.
    pub stages: Vec<Stage>,
}

/// A group of identical nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeGroup {
    /// The group's weight in the round-robin assignment.
    pub weight: u8,
    /// Maximum pods per node.
    pub pods: u8,
    /// `cpu`, `memory`, `ephemeral-storage` and extended resources.
    #[serde(deserialize_with = "quantities")]
    pub capacity: BTreeMap<String, Quantity>,
    /// Extra labels.
    pub labels: BTreeMap<String, String>,
    /// The taints that nodes register with.
    pub taints: Vec<Taint>,
}

/// An error parsing or validating a [`FakeSpec`].
#[derive(Debug, thiserror::Error)]
pub enum InvalidSpec {
    /// The text is malformed or does not match the schema.
    #[error("{0}")]
    Syntax(String),
    /// A stage is invalid.
    #[error(transparent)]
    Stage(#[from] StartTooSlow),
    /// A group's pod limit is too high.
    #[error("a fake node supports at most {PODS_MAX} pods")]
    Pods,
    /// A capacity has an unknown resource name or an invalid quantity.
    #[error(
        "invalid capacity {0}: expected cpu, memory, ephemeral-storage or an extended resource with a \
         valid quantity"
    )]
    Capacity(String),
    /// A taint has an unknown effect.
    #[error("invalid taint effect {0:?}: expected NoSchedule, PreferNoSchedule or NoExecute")]
    Effect(String),
}

impl Default for FakeSpec {
    fn default() -> Self {
        let zones = ["zone-a", "zone-b", "zone-c"].map(str::to_owned).to_vec();
        Self { nodes: Vec::new(), zones, stages: Vec::new() }
    }
}

impl Default for NodeGroup {
    fn default() -> Self {
        Self { weight: 1, pods: 110, capacity: BTreeMap::new(), labels: BTreeMap::new(), taints: Vec::new() }
    }
}

impl FromStr for FakeSpec {
    type Err = InvalidSpec;

    /// Parses YAML or JSON.
    fn from_str(text: &str) -> Result<Self, InvalidSpec> {
        let spec: Self = parse(text)?;
        spec.stages.iter().try_for_each(Stage::validate)?;
        if spec.nodes.iter().any(|group| group.pods > PODS_MAX) {
            return Err(InvalidSpec::Pods);
        }
        for (name, amount) in spec.nodes.iter().flat_map(|group| &group.capacity) {
            let is_known =
                matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || name.contains('/');
            if !is_known || quantity::units(amount).is_none_or(|units| units < 0) {
                return Err(InvalidSpec::Capacity(name.clone()));
            }
        }
        let mut effects = spec.nodes.iter().flat_map(|group| &group.taints).map(|taint| &taint.effect);
        match effects
            .find(|effect| !matches!(effect.as_str(), "NoSchedule" | "PreferNoSchedule" | "NoExecute"))
        {
            Some(effect) => Err(InvalidSpec::Effect(effect.clone())),
            None => Ok(spec),
        }
    }
}

/// Parses and validates the stages in a pod's annotation.
pub(crate) fn parse_stages(text: &str) -> Result<Vec<Stage>, InvalidSpec> {
    let stages: Vec<Stage> = parse(text)?;
    stages.iter().try_for_each(Stage::validate)?;
    Ok(stages)
}

/// Parses YAML by converting it to JSON first, as Kubernetes does.
fn parse<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, InvalidSpec> {
    let value = coracle_json::yaml::parse(text).map_err(|error| InvalidSpec::Syntax(error.to_string()))?;
    serde_json::from_value(value).map_err(|error| InvalidSpec::Syntax(error.to_string()))
}

/// Accepts numbers as well as strings, as manifests do.
fn quantities<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, Quantity>, D::Error> {
    let text = |amount: Value| amount.as_str().map_or_else(|| amount.to_string(), str::to_owned);
    let amounts = BTreeMap::<String, Value>::deserialize(from)?;
    Ok(amounts.into_iter().map(|(name, amount)| (name, Quantity(text(amount)))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_invalid_specs() {
        for (text, expected) in [
            ("node: []", "unknown field `node`"),
            ("nodes: [{pods: 254}]", "at most 253 pods"),
            ("nodes: [{capacity: {gpu: 1}}]", "capacity gpu"),
            ("nodes: [{capacity: {cpu: lots}}]", "capacity cpu"),
            ("nodes: [{taints: [{key: a, effect: Nope}]}]", "invalid taint effect"),
            ("stages: [{startAfter: 5m}]", "must not exceed 100s"),
        ] {
            let error = text.parse::<FakeSpec>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
