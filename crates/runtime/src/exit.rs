//! A container's exit status: code, reason and message, as Kubernetes reports them.

use std::fmt::Write;

use wasmtime::{Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

/// Longest message kept, in bytes; kubelets cut at 4 KiB.
const MESSAGE_BYTES_MAX: usize = 4096;
/// Frames of a trap's backtrace that are reported; the innermost are kept.
const REPORTED_FRAMES_MAX: usize = 16;

/// Killed, immediately or after the grace period (128 + SIGKILL).
pub(crate) const KILLED: i32 = 137;
/// Terminated by a stop request (128 + SIGTERM).
pub(crate) const TERMINATED: i32 = 143;
/// Interrupted by Ctrl-C (128 + SIGINT).
pub(crate) const INTERRUPTED: i32 = 130;
/// A trap (128 + SIGSEGV).
const TRAPPED: i32 = 139;
/// The container failed to start.
const NOT_STARTED: i32 = 128;
/// The exit was not observed.
const UNKNOWN: i32 = 255;

/// The termination state reported in ContainerStatus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exit {
    pub(crate) code: i32,
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl Exit {
    fn new(code: i32, reason: &str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            let end = message.floor_char_boundary(MESSAGE_BYTES_MAX);
            message.truncate(end);
        }
        Self { code, reason: reason.to_owned(), message }
    }

    /// A normal exit with `code`.
    pub(crate) fn with_code(code: i32) -> Self {
        let reason = if code == 0 { "Completed" } else { "Error" };
        Self::new(code, reason, "")
    }

    pub(crate) fn signalled(code: i32) -> Self {
        Self::new(code, "Error", "")
    }

    pub(crate) fn not_started(message: String) -> Self {
        Self::new(NOT_STARTED, "StartError", message)
    }

    pub(crate) fn out_of_memory(limit: Option<u64>) -> Self {
        let Some(limit) = limit else { return Self::node_out_of_memory() };
        Self::new(KILLED, "OOMKilled", format!("memory limit of {limit} bytes exceeded"))
    }

    pub(crate) fn node_out_of_memory() -> Self {
        Self::new(KILLED, "OOMKilled", "the node is out of memory")
    }

    /// The runtime restarted while the container was running.
    pub(crate) fn lost() -> Self {
        Self::new(UNKNOWN, "Unknown", "the container runtime was restarted while the container was running")
    }

    pub(crate) fn detached() -> Self {
        Self::new(KILLED, "Error", "the pod was detached from the network")
    }

    /// Converts the result of calling a command's entry point.
    pub(crate) fn from_result(result: wasmtime::Result<Result<(), ()>>) -> Self {
        match result {
            Ok(Ok(())) => Self::with_code(0),
            Ok(Err(())) => Self::with_code(1),
            Err(error) => match error.downcast_ref::<I32Exit>() {
                Some(I32Exit(code)) => Self::with_code(*code),
                None if error.is::<Trap>() => Self::new(TRAPPED, "Error", describe(&error)),
                None if error.is::<WasmBacktrace>() => Self::new(TRAPPED, "Error", describe(&error)),
                None => Self::not_started(describe(&error)),
            },
        }
    }
}

/// Formats a guest error with its wasm backtrace, if any.
pub(crate) fn describe(error: &wasmtime::Error) -> String {
    let mut text = match error.downcast_ref::<Trap>() {
        Some(trap) => trap.to_string(),
        None => error.root_cause().to_string(),
    };
    let Some(backtrace) = error.downcast_ref::<WasmBacktrace>() else {
        return text;
    };
    // Frames by number, offset in the module and demangled name.
    let _ = write!(text, "\n{backtrace}");
    if let Some(end) = text.find(&format!("\n  {REPORTED_FRAMES_MAX:>3}: ")) {
        text.truncate(end);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_results_to_exit_codes_and_reasons() {
        let exit = |code| wasmtime::Error::from(I32Exit(code));
        for (result, code, reason) in [
            (Ok(Ok(())), 0, "Completed"),
            (Ok(Err(())), 1, "Error"),
            (Err(exit(0)), 0, "Completed"),
            (Err(exit(42)), 42, "Error"),
            (Err(Trap::StackOverflow.into()), 139, "Error"),
            (Err(wasmtime::Error::msg("no slot")), 128, "StartError"),
        ] {
            let exit = Exit::from_result(result);
            assert_eq!((exit.code, exit.reason.as_str()), (code, reason));
        }
        let trapped = Exit::from_result(Err(Trap::StackOverflow.into()));
        assert_eq!(trapped.message, "wasm trap: call stack exhausted");
    }

    #[test]
    fn truncates_long_messages_at_char_boundary() {
        let exit = Exit::new(1, "Error", "é".repeat(MESSAGE_BYTES_MAX));
        assert_eq!(exit.message.len(), MESSAGE_BYTES_MAX);
    }
}
