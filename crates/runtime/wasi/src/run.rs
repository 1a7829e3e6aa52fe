//! What a node and the process that executes a run tell each other. `workload::run` is the guest's side.
//!
//! A run is a container with a [`RunSpec`] and one more channel. On that channel, the node writes the contents of the
//! input files as plain bytes, and the other side then sends [`RunMessage`]s. It closes the channel once the run holds
//! nothing of its pod's limits, and sends no message if the program does not start.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::spec::{EntryPoint, GuestSpec, Input};

/// What distinguishes a run from another container.
#[derive(Clone, Serialize, Deserialize)]
pub struct RunSpec {
    /// Takes precedence over the pod's time limit.
    pub time_limit: Option<Duration>,
    /// Whether the standard streams belong to a client that attaches. Otherwise, the output is sent to the node.
    pub is_attached: bool,
    /// The standard input of a run that is not attached.
    #[serde(with = "serde_bytes")]
    pub stdin: Vec<u8>,
    /// The files to create below the working directory.
    pub files: Vec<RunFile>,
}

/// An input or output file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunFile {
    /// Relative to the working directory or the output directory.
    pub path: String,
    /// In bytes.
    pub size: u64,
}

/// A message to the node. They are sent in this order, within the limits of [`coracle_cri::runs`].
#[derive(Debug, Serialize, Deserialize)]
pub enum RunMessage {
    /// The input is complete, and the program starts.
    Started,
    /// A part of the standard output.
    Stdout(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A part of the standard error.
    Stderr(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The next output file, in the order of their paths.
    File(RunFile),
    /// A part of that file. If the file cannot be read to its end, [`Self::End`] follows.
    FileData(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The last message.
    End(Omissions),
}

/// What a run has written, but not sent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Omissions {
    /// Whether the end of the standard output was discarded.
    pub is_stdout_truncated: bool,
    /// The same for standard error.
    pub is_stderr_truncated: bool,
    /// Why the first file that is missing was skipped.
    pub files_error: Option<String>,
}

impl GuestSpec {
    /// Makes the container a command with the streams and the time limit of `run`.
    pub fn apply_run(&mut self, run: &RunSpec) {
        self.entry = Some(EntryPoint::Command);
        self.command.input = if run.is_attached { Input::Session } else { Input::Console };
        self.command.time_limit = run.time_limit.or(self.command.time_limit);
    }
}
