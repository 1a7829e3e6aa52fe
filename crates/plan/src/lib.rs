//! Decisions as pure functions: what controllers, scheduler, kubelet, proxy and RBAC make of what
//! they see. One module per component; the drivers carry the decisions out.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod action;
pub mod admission;
pub mod autonomy;
pub mod cluster_defaults;
pub mod controllers;
pub mod custom_dns;
pub mod flow;
pub mod gateway;
pub mod health_check;
pub mod kubelet;
pub mod networkpolicy;
pub mod node_access;
pub mod node_selector;
pub mod object;
pub mod pod_limits;
pub mod rbac;
pub mod reason;
pub mod scale_to_zero;
pub mod scheduler;
pub mod services;
pub mod storage;
pub mod taint;
pub mod work;
