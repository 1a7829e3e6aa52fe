//! Pod annotations for a command that runs to completion: its input and its time limit.

use std::time::Duration;

use coracle_cri::runtime::v1::PodSandboxConfig;

use super::SpecError;

/// The absolute path of a file in the container, or `session`.
const STDIN_ANNOTATION: &str = "runtime.coracle.dev/stdin";
/// How long the command may run, which excludes pulling and compiling it.
const TIME_LIMIT_ANNOTATION: &str = "runtime.coracle.dev/time-limit-seconds";

/// How a container's main command runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommandSettings {
    pub(crate) input: Input,
    /// A container with a time limit never runs as a server.
    pub(crate) time_limit: Option<Duration>,
}

/// Where a command's standard input comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Input {
    /// From attached clients, if the container sets `stdin`.
    #[default]
    Console,
    /// From the file at this path.
    File(String),
    /// From the one client that the command waits for. The command stops when that client disconnects.
    Session,
}

impl CommandSettings {
    pub(super) fn new(sandbox: &PodSandboxConfig) -> Result<Self, SpecError> {
        let input = match sandbox.annotations.get(STDIN_ANNOTATION).map(String::as_str) {
            None => Input::Console,
            Some("session") => Input::Session,
            Some(path) if path.starts_with('/') => Input::File(path.to_owned()),
            Some(other) => return Err(invalid(STDIN_ANNOTATION, other, "an absolute path or session")),
        };
        let time_limit = match sandbox.annotations.get(TIME_LIMIT_ANNOTATION) {
            None => None,
            Some(text) => match text.parse::<u32>() {
                Ok(seconds) if seconds > 0 => Some(Duration::from_secs(seconds.into())),
                _ => return Err(invalid(TIME_LIMIT_ANNOTATION, text, "a positive integer")),
            },
        };
        Ok(Self { input, time_limit })
    }
}

fn invalid(name: &'static str, value: &str, expected: &str) -> SpecError {
    SpecError::Annotation { name, problem: format!("invalid value {value:?}: expected {expected}") }
}
