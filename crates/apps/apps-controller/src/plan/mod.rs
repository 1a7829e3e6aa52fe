//! Decides what to write for one App.
//!
//! - `releases` creates a Release for the spec, and deletes old ones.
//! - `progress` moves the latest Release from one phase to the next. It uses `release_command`, `trial`, `rollout` and
//!   `capacity`.
//! - `storage`, `restore`, `routes`, `workloads`, `trial` and `schedules` derive the other objects from the spec and from
//!   the phases that are already stored. `pods` builds their pod templates.
//! - `jobs` executes the Jobs of schedules as Runs. `runs` stops the Runs that are in a release's way.
//! - `access` and `preview_routes` decide who may reach a service.
//! - `status` reports the result.
//!
//! # Invariants
//!
//! - A plan that changes a phase does nothing else. The next plan acts on the stored phase, so a new leader continues
//!   where the previous one stopped.
//! - A Deployment gets pods only from a release that has passed its trial.
//! - An object is updated or deleted only if the App controls it, by UID. The exceptions are the claim and the record
//!   of its access control, which outlive the App and are recognized by their label, and Jobs and Runs, which can belong
//!   to it through a CronJob.
//! - An Ingress is created with all of its access control.

mod access;
mod capacity;
mod changes;
mod context;
mod hosts;
mod jobs;
mod pods;
mod preview_routes;
mod progress;
mod release_command;
mod releases;
mod restore;
mod rollout;
mod routes;
mod runs;
mod schedules;
mod snapshot;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod trial;
mod workloads;

use coracle_apps_types::{App, AppStatus};
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;

use self::changes::Changes;
use self::context::Context;
pub use self::hosts::certificate_secret;
pub(crate) use self::hosts::{candidate_hosts, issuer};
use self::progress::Progress;
pub(crate) use self::releases::{needs_release, reusable_release};
pub(crate) use self::runs::{is_scheduled, named_runs};
pub(crate) use self::snapshot::{
    Capacity, Inputs, NodeUsage, Original, Problem, Rejection, Routing, SecretData, Snapshot, Timer,
};

/// How often an App is planned again while it lacks something whose arrival is not watched, in seconds.
const RETRY_S: i64 = 5;

/// A plan, and the state to pass to the next one.
#[derive(Debug, Default)]
pub(crate) struct Decision {
    pub(crate) plan: Plan,
    pub(crate) timer: Option<Timer>,
}

/// Plans one reconcile of an App.
pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp) -> Decision {
    if object::is_deleting(&snapshot.app.metadata) {
        return Decision::default();
    }
    let context = Context::new(snapshot, now);
    let mut changes = Changes::new(snapshot);

    // Any other write of the App would conflict with this one. If it is rejected, the Ingress is still protected.
    if let Some(write) = access::restore_settings(&context)
        && changes.rejection(&write).is_none()
    {
        changes.write(write);
        return Decision { plan: changes.into_plan(Plan::default()), timer: None };
    }

    let creation_problem = releases::create(&context, &mut changes);
    if creation_problem.is_none() && needs_release(&snapshot.app, &snapshot.history) {
        // The status is written once the Release exists, so that it can name it.
        return Decision { plan: changes.into_plan(Plan::default()), timer: None };
    }

    storage::sync(&context, &mut changes);
    restore::sync(&context, &mut changes);
    routes::sync(&context, &mut changes);
    access::sync_record(&context, &mut changes);
    workloads::sync(&context, &mut changes);
    schedules::sync(&context, &mut changes);
    release_command::sync(&context, &mut changes);
    let prefetch = trial::sync(&context, &mut changes);
    let mut plan = Plan::default();
    jobs::sync(&context, &mut changes, &mut plan);
    runs::sync(&context, &mut changes, &mut plan);
    releases::retire_and_prune(&context, &mut changes, &mut plan);

    let mut timer = None;
    let mut obstacle = None;
    match progress::advance(&context, &changes, prefetch) {
        Progress::Settled => {}
        Progress::Advanced(transition) => {
            // Admission may keep rejecting the transition.
            let mut plan = Plan::default();
            if let Some(problem) = transition.writes().find_map(|write| changes.rejection(write)) {
                write_status(&context, status::compute(&context, &changes, None, Some(problem)), &mut plan);
            }
            plan.actions.extend(transition.actions);
            return Decision { plan, timer: None };
        }
        Progress::Waiting { problem, timer: running, deadline } => {
            if let Some(deadline) = deadline {
                plan.requeue(deadline);
            }
            timer = Some(running);
            obstacle = Some(problem);
        }
    }
    if creation_problem.is_some() || changes.has_conflicts() {
        plan.requeue(object::after(now, RETRY_S));
    }
    if let Some(deadline) = routes::gateway_deadline(&context) {
        plan.requeue(deadline);
    }

    // The status is first, so that it reports a write that keeps failing.
    write_status(&context, status::compute(&context, &changes, creation_problem, obstacle), &mut plan);
    Decision { plan: changes.into_plan(plan), timer }
}

fn write_status(context: &Context<'_>, status: AppStatus, plan: &mut Plan) {
    if status != context.app.status {
        plan.write(Write::update_status(&App { status, ..context.app.clone() }));
    }
}
