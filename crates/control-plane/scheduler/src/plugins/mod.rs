//! The scheduler plugins, one file each, and the list of those in use.

mod balanced_allocation;
mod default_binder;
mod default_preemption;
mod devices;
mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_name;
mod node_ports;
mod node_resources_fit;
mod node_unschedulable;
mod pod_limits;
mod pod_topology_spread;
mod priority_sort;
mod scheduling_gates;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use super::framework::{Plugin, SCORE_MAX};

/// The enabled plugins, in the order they run at each extension point: cheap and decisive ones first.
pub const ALL: &[&dyn Plugin] = &[
    &scheduling_gates::SchedulingGates,
    &priority_sort::PrioritySort,
    &pod_limits::PodLimits,
    &node_unschedulable::NodeUnschedulable,
    &node_name::NodeName,
    &devices::Devices,
    &taint_toleration::TaintToleration,
    &node_affinity::NodeAffinity,
    &node_ports::NodePorts,
    &node_resources_fit::NodeResourcesFit,
    &volume_restrictions::VolumeRestrictions,
    &volume_binding::VolumeBinding,
    &volume_zone::VolumeZone,
    &pod_topology_spread::PodTopologySpread,
    &inter_pod_affinity::InterPodAffinity,
    &dynamic_resources::DynamicResources,
    &default_preemption::DefaultPreemption,
    &balanced_allocation::BalancedAllocation,
    &image_locality::ImageLocality,
    &default_binder::DefaultBinder,
];

/// Scales scores so that the highest is [`SCORE_MAX`]; `reverse` makes the lowest the best.
fn normalize(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let share = if max == 0 { 0 } else { *score * SCORE_MAX / max };
        *score = if reverse { SCORE_MAX - share } else { share };
    }
}

/// As [`normalize`], after shifting the lowest score, which may be negative, to zero.
fn normalize_range(scores: &mut [i64]) {
    let min = scores.iter().copied().min().unwrap_or(0);
    scores.iter_mut().for_each(|score| *score -= min);
    normalize(scores, false);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = ALL.iter().map(|plugin| plugin.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ALL.len());
    }

    #[test]
    fn normalizes_scores_to_maximum() {
        let cases: [(&[i64], bool, &[i64]); 4] = [
            (&[1, 2, 4], false, &[25, 50, 100]),
            (&[1, 2, 4], true, &[75, 50, 0]),
            (&[0, 0], false, &[0, 0]),
            (&[0, 0], true, &[100, 100]),
        ];
        for (scores, reverse, expected) in cases {
            let mut scores = scores.to_vec();
            normalize(&mut scores, reverse);
            assert_eq!(scores, expected);
        }
    }
}
