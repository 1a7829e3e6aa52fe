//! Helpers for typed Kubernetes objects that several components share: ownership, selectors, pod resources, volume
//! claims, JSON and YAML encoding, and the plans that controllers return. All functions are pure.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod action;
pub mod address_ranges;
pub mod autonomy;
pub mod cluster_defaults;
pub mod json;
pub mod keyvalue;
pub mod node_registration;
pub mod node_selector;
pub mod object;
pub mod pod;
pub mod pod_limits;
pub mod reason;
pub mod rollout;
pub mod rollout_status;
pub mod scale_to_zero;
pub mod storage;
pub mod taint;
pub mod well_known;
pub mod work;
pub mod yaml;
