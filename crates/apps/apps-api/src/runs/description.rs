//! The JSON that describes a run. This module does no I/O.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_apps_types::{Run as RunObject, RunKind, RunReason, RunState};
use coracle_objects::object;
use coracle_runs::Stream;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most bytes of each stream, and of all files, in a description. The rest can be read from their own paths.
pub(super) const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// A run of a job, a command or a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// Its name.
    pub name: String,
    /// What it executes.
    pub kind: RunKind,
    /// How far it is.
    pub state: RunState,
    /// Why it has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<RunReason>,
    /// The details of a failure, such as the backtrace of a trap, or what the run waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The exit code of its last attempt, once it has finished. A run that did not start has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The number of the release that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The number of attempts so far. It exceeds 1 only with retries.
    pub attempts: u32,
    /// The pod of its last attempt, which other runs can share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The user who started it, unless a schedule or a release did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// When it was requested.
    pub created_at: Timestamp,
    /// When it finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// Its output. Lists omit the streams and the files.
    #[serde(flatten)]
    pub output: Output,
}

/// The output of a run, or a part of it. Each stream is either text or base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Output {
    /// Up to 1 MiB of standard output, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout: Option<String>,
    /// The same in base64, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout_base64: Option<String>,
    /// Up to 1 MiB of standard error, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<String>,
    /// The same in base64, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr_base64: Option<String>,
    /// Whether a stream is longer than what these fields hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Whether a stream has exceeded 32 MiB, so that its end is not stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Why the output could not be read, or why any part of it may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_error: Option<String>,
    /// The files that the run has left below /output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<OutputFile>,
    /// Why some of those are missing, for example because they are links or exceed a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files_error: Option<String>,
}

/// A file that a run has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutputFile {
    /// Its path below /output.
    pub path: String,
    /// Its size in bytes.
    pub size: u64,
    /// Its content, if that is valid UTF-8 and all files together have up to 1 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// The same in base64, if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_base64: Option<String>,
}

impl Run {
    /// Whether it has succeeded or failed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.state.is_finished()
    }

    /// Describes a run without its streams and files.
    pub(crate) fn summary(run: &RunObject) -> Self {
        let RunObject { metadata, spec, status } = run;
        let output = Output {
            incomplete: status.output.stdout.truncated || status.output.stderr.truncated,
            output_error: status.output.error.clone(),
            files_error: status.output.files_error.clone(),
            ..Output::default()
        };
        Self {
            name: object::name(metadata).to_owned(),
            kind: spec.kind,
            state: status.state,
            reason: status.reason,
            message: status.message.clone(),
            exit_code: status.exit_code,
            release: spec.release,
            attempts: status.attempts,
            pod: status.pod.clone(),
            created_by: spec.user.clone(),
            created_at: whole_seconds(spec.requested_at),
            finished_at: status.finished_at.map(whole_seconds),
            output,
        }
    }

    /// Like [`Self::summary`], with the names and sizes of the files.
    pub(super) fn with_file_names(run: &RunObject) -> Self {
        let mut described = Self::summary(run);
        let files = run.status.output.files.iter();
        described.output.files = files
            .map(|file| OutputFile { path: file.path.clone(), size: file.size, ..OutputFile::default() })
            .collect();
        described
    }
}

impl Output {
    pub(super) fn set(&mut self, stream: Stream, bytes: &[u8]) {
        match stream {
            Stream::Stdout => (self.stdout, self.stdout_base64) = encode(bytes),
            Stream::Stderr => (self.stderr, self.stderr_base64) = encode(bytes),
        }
    }

    /// Keeps the start of a stream that may be too long. Text remains text.
    pub(super) fn set_start(&mut self, stream: Stream, mut bytes: &[u8]) {
        if bytes.len() > OUTPUT_BYTES_MAX {
            self.truncated = true;
            bytes = &bytes[..OUTPUT_BYTES_MAX];
            if let Err(error) = std::str::from_utf8(bytes)
                && error.error_len().is_none()
            {
                bytes = &bytes[..error.valid_up_to()];
            }
        }
        self.set(stream, bytes);
    }

    /// Divides the contents of all files among them.
    pub(super) fn set_contents(&mut self, mut contents: &[u8]) {
        for file in &mut self.files {
            let Some(content) = contents.split_off(..file.size as usize) else { return };
            (file.content, file.content_base64) = encode(content);
        }
    }
}

/// Returns either the text or its base64.
fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// All times of the API have the precision of those in Kubernetes objects.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_remains_text() {
        let mut output = Output::default();
        output.set_start(Stream::Stdout, format!("a{}", "é".repeat(OUTPUT_BYTES_MAX / 2)).as_bytes());
        output.set_start(Stream::Stderr, b"\xff");
        assert_eq!(output.stdout.map(|text| text.len()), Some(OUTPUT_BYTES_MAX - 1));
        assert_eq!(output.stderr_base64.as_deref(), Some("/w=="));
        assert!(output.truncated);
    }
}
