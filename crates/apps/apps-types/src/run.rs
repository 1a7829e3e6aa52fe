//! The Run: one execution of a job, a command or a module, and its result.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{impl_resource, is_default};

/// An execution of a job, a command or a module. Only the servers write Runs.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Run {
    /// The standard object metadata.
    #[schemars(skip)]
    pub metadata: ObjectMeta,
    /// What was requested.
    pub spec: RunSpec,
    /// The progress and the result. It never changes once the run has finished.
    pub status: RunStatus,
}

impl_resource!(Run, "apps.coracle.dev", "v1alpha1", "runs", NamespaceResourceScope);

/// The request for a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunSpec {
    /// Job, Command, ReleaseCommand or Module.
    pub kind: RunKind,
    /// The name of the App, unless it runs a module.
    #[serde(skip_serializing_if = "is_default")]
    pub app: Option<String>,
    /// The UID of that App.
    #[serde(skip_serializing_if = "is_default")]
    pub app_uid: Option<String>,
    /// The number of the release that it runs. Modules and scheduled requests have none.
    #[serde(skip_serializing_if = "is_default")]
    pub release: Option<u32>,
    /// The image of an uploaded module.
    #[serde(skip_serializing_if = "is_default")]
    pub module: Option<String>,
    /// When it was requested.
    pub requested_at: Timestamp,
    /// The user who requested it, unless a schedule or a release did.
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<String>,
    /// The UID of that user, if it has one.
    #[serde(skip_serializing_if = "is_default")]
    pub user_uid: Option<String>,
    /// Whether only that user and the deploy role can see it. Its output is then not logged.
    #[serde(skip_serializing_if = "is_default")]
    pub private: bool,
    /// The digest of a request that had an idempotency key.
    #[serde(skip_serializing_if = "is_default")]
    pub request_digest: Option<String>,
    /// What is needed to start an attempt. It is absent once no attempt can follow.
    #[serde(skip_serializing_if = "is_default")]
    pub task: Option<RunTask>,
    /// Where its standard streams lead: Collected, Attached or Terminal.
    #[serde(skip_serializing_if = "is_default")]
    pub streams: RunStreams,
    /// How often it is repeated after a failure.
    #[serde(skip_serializing_if = "is_default")]
    pub retries: u8,
    /// How long it remains after it has finished. Without this, it remains until its owner is deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub retention_seconds: Option<u32>,
    /// Whether its client waits for the result (Awaited), or has received it (Delivered). It can then be deleted early.
    #[serde(skip_serializing_if = "is_default")]
    pub delivery: Option<Delivery>,
    /// A request to end it early.
    #[serde(skip_serializing_if = "is_default")]
    pub stop: Option<RunStop>,
}

/// What each attempt of a run starts with.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunTask {
    /// The pod that it needs, without a name. Runs that need the same pod take turns in one.
    #[schemars(schema_with = "any_object")]
    pub pod: Value,
    /// Arguments that replace those of the pod.
    #[serde(skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    /// Variables in addition to those of the pod.
    #[serde(skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
    /// How long each attempt may run.
    #[serde(skip_serializing_if = "is_default")]
    pub time_limit_seconds: Option<u32>,
    /// The standard input, in base64.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub stdin: ByteString,
    /// The input files.
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<RunFile>,
    /// The contents of those files, in order.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<RunData>,
}

/// An input or output file of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunFile {
    /// Its relative path.
    pub path: String,
    /// Its size in bytes.
    pub size: u64,
}

/// Bytes that the cluster's registry stores for a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunData {
    /// The artifact that retains them.
    pub image: String,
    /// The digest of the blob that has them.
    pub blob: String,
    /// Their number.
    pub size: u64,
}

/// A request to end a run early.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunStop {
    /// The reason with which the run ends, unless it succeeds first.
    pub reason: RunReason,
    /// The message with which it ends.
    pub message: String,
}

/// The progress and the result of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunStatus {
    /// Pending, Running, Succeeded or Failed.
    pub state: RunState,
    /// Why it has finished.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: Option<RunReason>,
    /// Why a pending run has no pod: Unschedulable, Rejected or RegistryUnavailable.
    #[serde(skip_serializing_if = "is_default")]
    pub obstacle: Option<RunObstacle>,
    /// The details of a failure, or what the run waits for.
    #[serde(skip_serializing_if = "is_default")]
    pub message: Option<String>,
    /// The exit code of its last attempt, once it has finished.
    #[serde(skip_serializing_if = "is_default")]
    pub exit_code: Option<i32>,
    /// The number of attempts so far.
    #[serde(skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// The pod of its last attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub pod: Option<String>,
    /// The attempt that may be executing.
    #[serde(skip_serializing_if = "is_default")]
    pub attempt: Option<RunAttempt>,
    /// The earliest time of the next attempt, after one has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub retry_at: Option<Timestamp>,
    /// When it finished.
    #[serde(skip_serializing_if = "is_default")]
    pub finished_at: Option<Timestamp>,
    /// The output of its last attempt, once it has finished.
    #[serde(skip_serializing_if = "is_default")]
    pub output: RunOutput,
}

/// Where an attempt executes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunAttempt {
    /// The name of the node.
    pub node: String,
    /// The name of the pod.
    pub pod: String,
    /// The ID of the pod's container.
    pub container_id: String,
    /// The number of the attempt among those of that container.
    pub sequence: u64,
}

/// The output of a finished run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunOutput {
    /// Standard output.
    #[serde(skip_serializing_if = "is_default")]
    pub stdout: RunStream,
    /// Standard error.
    #[serde(skip_serializing_if = "is_default")]
    pub stderr: RunStream,
    /// The files that it left in its output directory.
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<RunFile>,
    /// Standard output, standard error and the contents of the files, in that order. Short streams without files have
    /// none.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<RunData>,
    /// Why some files are missing.
    #[serde(skip_serializing_if = "is_default")]
    pub files_error: Option<String>,
    /// Why any part of the output may be missing.
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
}

/// An output stream of a finished run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct RunStream {
    /// The number of bytes that are stored.
    pub size: u64,
    /// Whether the run wrote more than that.
    #[serde(skip_serializing_if = "is_default")]
    pub truncated: bool,
    /// The bytes in base64, unless the output has data.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub content: ByteString,
}

/// What a run executes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum RunKind {
    /// A job application.
    #[default]
    Job,
    /// A command with an application's code, variables and volume.
    Command,
    /// The release command of an application.
    ReleaseCommand,
    /// A module that belongs to no application.
    Module,
}

/// Where the standard streams of a run lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunStreams {
    /// The input is that of the request, and the output is stored.
    #[default]
    Collected,
    /// To a client that attaches to the run. The output is not stored.
    Attached,
    /// The same, with a terminal.
    Terminal,
}

/// Whether the client of a run gets the result with its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Delivery {
    /// It waits for the result.
    Awaited,
    /// It received the result before the run was stored.
    Delivered,
}

/// Why a pending run has no pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunObstacle {
    /// No node can run the pod.
    Unschedulable,
    /// The API server rejects the pod, for example because of a quota.
    Rejected,
    /// The pod's image cannot be pulled now.
    RegistryUnavailable,
}

/// How far a run is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunState {
    /// It waits for a node, for its module to be compiled, or for a retry.
    #[default]
    Pending,
    /// It has started.
    Running,
    /// It has exited with code 0.
    Succeeded,
    /// It has finished in any other way.
    Failed,
}

/// Why a run has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RunReason {
    /// It exited, with any code.
    Exited,
    /// It trapped, for example after a panic or a stack overflow.
    Trap,
    /// It exceeded its time limit.
    Timeout,
    /// It exceeded its memory limit.
    OutOfMemory,
    /// A user canceled it.
    Canceled,
    /// It could not start.
    StartFailed,
    /// Its pod was evicted or deleted, or its node was lost. It may have done any part of its work.
    Interrupted,
}

impl Run {
    /// Whether it has succeeded or failed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.status.state.is_finished()
    }

    /// The images that must remain in the cluster's registry as long as the run does.
    #[must_use]
    pub fn images(&self) -> Vec<&str> {
        let mut images: Vec<&str> = self.spec.module.iter().map(String::as_str).collect();
        if let Some(task) = &self.spec.task {
            images.extend(task.pod["spec"]["containers"][0]["image"].as_str());
            images.extend(task.data.iter().map(|data| data.image.as_str()));
        }
        images.extend(self.status.output.data.iter().map(|data| data.image.as_str()));
        images
    }
}

impl RunState {
    /// Whether it is final.
    #[must_use]
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

fn any_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}
