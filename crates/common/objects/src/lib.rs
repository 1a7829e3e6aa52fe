//! Helpers for typed Kubernetes objects that several components share: ownership, selectors, pod resources, volume
//! claims, and the plans that controllers return. All functions are pure.
//!
//! Most crates depend on this one, so the logic of a single feature belongs in the crate that owns the feature.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod action;
pub mod address_ranges;
pub mod autonomy;
pub mod cluster_defaults;
pub mod data_generation;
pub mod device;
pub mod gateway;
pub mod keyvalue;
pub mod node_grant;
pub mod node_registration;
pub mod node_selector;
pub mod object;
pub mod pod;
pub mod pod_limits;
pub mod reason;
pub mod restore;
pub mod storage;
pub mod taint;
pub mod well_known;
pub mod work;
