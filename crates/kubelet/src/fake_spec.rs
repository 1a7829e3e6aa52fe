//! What a user states about fake nodes: how large they are, where they are, and what their containers do.

use std::collections::BTreeMap;
use std::str::FromStr;

use coracle_plan::kubelet::quantity;
use coracle_plan::kubelet::stage::{Stage, StartTooSlow};
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The most pods of one node: the addresses of its range.
const PODS_MAX: u8 = 253;

/// The file of `--fake-nodes-config`.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FakeSpec {
    /// Nodes are of these groups in turn.
    pub nodes: Vec<NodeGroup>,
    /// Nodes are in these zones in turn.
    pub zones: Vec<String>,
    /// What containers do.
    pub stages: Vec<Stage>,
}

/// Nodes of one sort.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeGroup {
    /// How many nodes of each round are of this group.
    pub weight: u8,
    /// The most pods of a node.
    pub pods: u8,
    /// `cpu`, `memory`, `ephemeral-storage` and extended resources.
    #[serde(deserialize_with = "quantities")]
    pub capacity: BTreeMap<String, Quantity>,
    /// More labels.
    pub labels: BTreeMap<String, String>,
    /// The taints that nodes register with.
    pub taints: Vec<Taint>,
}

/// Why a text is no [`FakeSpec`].
#[derive(Debug, thiserror::Error)]
pub enum InvalidSpec {
    /// It does not have the form.
    #[error("{0}")]
    Syntax(String),
    /// A stage cannot be played.
    #[error(transparent)]
    Stage(#[from] StartTooSlow),
    /// A node cannot have so many pods.
    #[error("a fake node has addresses for at most {PODS_MAX} pods")]
    Pods,
    /// A capacity is none.
    #[error(
        "capacity {0} is neither cpu, memory, ephemeral-storage nor an extended resource, or has no valid amount"
    )]
    Capacity(String),
    /// A taint has no effect that exists.
    #[error("the effect of a taint is NoSchedule, PreferNoSchedule or NoExecute, not {0:?}")]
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

    /// Reads YAML or JSON.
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

/// The stages of a pod's annotation.
pub(crate) fn stages(text: &str) -> Result<Vec<Stage>, InvalidSpec> {
    let stages: Vec<Stage> = parse(text)?;
    stages.iter().try_for_each(Stage::validate)?;
    Ok(stages)
}

/// By way of a `Value`, for which the YAML parser is compiled anyway.
fn parse<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, InvalidSpec> {
    let value: Value =
        serde_saphyr::from_str(text).map_err(|error| InvalidSpec::Syntax(error.to_string()))?;
    serde_json::from_value(value).map_err(|error| InvalidSpec::Syntax(error.to_string()))
}

/// Amounts may be numbers, as in manifests.
fn quantities<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, Quantity>, D::Error> {
    let text = |amount: Value| amount.as_str().map_or_else(|| amount.to_string(), str::to_owned);
    let amounts = BTreeMap::<String, Value>::deserialize(from)?;
    Ok(amounts.into_iter().map(|(name, amount)| (name, Quantity(text(amount)))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named() {
        for (text, complaint) in [
            ("node: []", "unknown field `node`"),
            ("nodes: [{pods: 254}]", "at most 253 pods"),
            ("nodes: [{capacity: {gpu: 1}}]", "capacity gpu"),
            ("nodes: [{capacity: {cpu: lots}}]", "capacity cpu"),
            ("nodes: [{taints: [{key: a, effect: Nope}]}]", "effect of a taint"),
            ("stages: [{startAfter: 5m}]", "at most 100 s"),
        ] {
            let error = text.parse::<FakeSpec>().unwrap_err().to_string();
            assert!(error.contains(complaint), "{text}: {error}");
        }
    }
}
