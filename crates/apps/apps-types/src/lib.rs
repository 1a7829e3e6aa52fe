//! The types of the `apps.coracle.dev` API group. This crate does no I/O.
//!
//! An [`App`] describes a module and its settings. The App controller records each version of it in a [`Release`].
//! A [`Run`] is one execution of a job, a command or a module, in a pod that [`runner`] builds.
//! The API server, the controller, the REST API and the CLI share the field names in [`settings`] and the checks in
//! [`validation`].
//!
//! The doc comments of the types are also the descriptions that `kubectl explain` prints.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod app;
mod backup;
mod definitions;
mod history;
pub mod names;
pub mod pod;
mod release;
mod run;
mod run_summary;
pub mod runner;
pub mod settings;
mod status;
mod succession;
pub mod validation;

use coracle_json::definitions::is_default;
use coracle_json::impl_resource;

pub use app::{App, AppSpec, AppType, Issuer, Schedule, StoreLocation, Template};
pub use backup::Backup;
pub use definitions::definitions;
pub use history::History;
pub use release::{ImageTraits, Phase, Release, ReleaseSpec, ReleaseStatus, Strategy};
pub use run::{
    Delivery, Run, RunAttempt, RunData, RunFile, RunKind, RunObstacle, RunOutput, RunReason, RunSpec,
    RunState, RunStatus, RunStop, RunStream, RunStreams, RunTask,
};
pub use run_summary::{RunResult, RunSummary};
pub use status::{
    AppStatus, Condition, ConditionStatus, Crash, HostStatus, MessagingReport, MessagingStatus, NodeCounts,
    RestorePhase, RestoreStatus, ScheduleStatus, condition, reason,
};
pub use succession::StopsServing;

/// The API group.
pub const GROUP: &str = "apps.coracle.dev";
/// The group's only version.
pub const VERSION: &str = "v1alpha1";
