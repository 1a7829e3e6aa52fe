//! Scale to zero: a workload with the `IDLE_TIME` annotation is scaled by the concurrency at its Services,
//! and to zero after that long without load. The nodes' side is in [`coracle_routing::services::activation`].
//!
//! There are three decisions: a workload's size ([`plan_workload`]), a Service's activation ([`plan_service`]), and the end
//! of a report that is not renewed ([`plan_report_expiry`]). Times are kept in memory only. Without them, as after a change of
//! leader, every period starts again, so nothing is scaled down early.

mod placement;
mod replicas;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod workload;

use coracle_network_client::load_reports::lease::REPORT_TTL;
use coracle_objects::action::{Plan, TargetObject, Write};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;

pub use self::placement::fits_only_autonomous_nodes;
pub use self::replicas::{History, WorkloadPlan, WorkloadSnapshot, plan_workload};
pub use self::service::{ServiceSnapshot, blocked_reason, can_activate, plan_service};
pub use self::workload::{ScalePaths, Workload};

/// Deletes a report that has not changed for its time to live, so that the load of a dead node stops counting.
/// `seen_at` is by the controller's clock: that of the node may be wrong.
#[must_use]
pub fn plan_report_expiry(report: &Lease, seen_at: Timestamp, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let expiry = replicas::after(seen_at, REPORT_TTL);
    if now < expiry {
        plan.requeue(expiry);
        return plan;
    }
    plan.write(Write::Delete {
        target: TargetObject::of(report),
        uid: report.metadata.uid.clone(),
        resource_version: report.metadata.resource_version.clone(),
        propagation: None,
        grace_s: None,
        outcome_events: None,
    });
    plan
}
