//! A container's exit status: code, reason and message, as Kubernetes reports them.

use std::fmt::Write;
use std::time::Duration;

use wasmtime::{Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

use crate::cpu::Symbol;

/// Longest message kept, in bytes; kubelets cut at 4 KiB.
const MESSAGE_BYTES_MAX: usize = 4096;
/// Frames of a trap's backtrace that are reported; the innermost are kept.
const REPORTED_FRAMES_MAX: usize = 16;

/// Killed, immediately or after the grace period (128 + SIGKILL).
pub const KILLED: i32 = 137;
/// Terminated by a stop request (128 + SIGTERM).
pub(crate) const TERMINATED: i32 = 143;
/// Interrupted by Ctrl-C (128 + SIGINT).
pub(crate) const INTERRUPTED: i32 = 130;
/// The client of a session has disconnected (128 + SIGHUP).
const HUNG_UP: i32 = 129;
/// A trap (128 + SIGSEGV).
const TRAPPED: i32 = 139;
/// The container failed to start.
const NOT_STARTED: i32 = 128;
/// The exit was not observed.
const UNKNOWN: i32 = 255;

/// The termination state reported in ContainerStatus.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Exit {
    /// The exit code, or 128 plus the number of a signal.
    pub code: i32,
    /// A reason code, such as `OOMKilled`.
    pub reason: String,
    /// Details for users, such as a backtrace. May be empty.
    pub message: String,
    /// Whether the container exited because its worker process failed. A worker cannot report this itself.
    #[serde(skip)]
    pub is_worker_failure: bool,
}

impl Exit {
    fn new(code: i32, reason: &str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            let end = message.floor_char_boundary(MESSAGE_BYTES_MAX);
            message.truncate(end);
        }
        Self { code, reason: reason.to_owned(), message, is_worker_failure: false }
    }

    /// A normal exit with `code`.
    pub fn with_code(code: i32) -> Self {
        let reason = if code == 0 { "Completed" } else { "Error" };
        Self::new(code, reason, "")
    }

    pub(crate) fn signalled(code: i32) -> Self {
        Self::new(code, "Error", "")
    }

    /// The process was killed.
    pub fn killed() -> Self {
        Self::signalled(KILLED)
    }

    /// The process failed to start, for the reason in `message`.
    pub fn not_started(message: String) -> Self {
        Self::new(NOT_STARTED, "StartError", message)
    }

    pub(crate) fn out_of_memory(limit: Option<u64>) -> Self {
        let Some(limit) = limit else { return Self::node_out_of_memory() };
        Self::new(KILLED, "OOMKilled", format!("memory limit of {limit} bytes exceeded"))
    }

    pub(crate) fn node_out_of_memory() -> Self {
        Self::new(KILLED, "OOMKilled", "the node is out of memory")
    }

    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::new(KILLED, "DeadlineExceeded", format!("time limit of {}s exceeded", limit.as_secs()))
    }

    pub(crate) fn hung_up() -> Self {
        Self::new(HUNG_UP, "Error", "the client disconnected")
    }

    /// The runtime restarted while the container was running.
    pub fn lost() -> Self {
        Self::new(UNKNOWN, "Unknown", "the container runtime was restarted while the container was running")
    }

    /// The container's worker has failed. `what` continues the sentence "the worker process".
    pub fn of_worker(code: i32, reason: &str, what: &str) -> Self {
        Self { is_worker_failure: true, ..Self::new(code, reason, format!("the worker process {what}")) }
    }

    /// Checks what a worker has reported. Returns `None` for a reason that no guest has.
    pub fn validated(self) -> Option<Self> {
        let reasons = ["Completed", "Error", "OOMKilled", "DeadlineExceeded", "StartError"];
        let is_known = reasons.contains(&self.reason.as_str());
        is_known.then(|| Self::new(self.code, &self.reason, self.message))
    }

    /// Whether the guest has trapped. One that only exits with the same code has no message.
    pub fn is_trap(&self) -> bool {
        self.code == TRAPPED && !self.message.is_empty()
    }

    /// The task that ran the container has panicked.
    pub(crate) fn panicked() -> Self {
        Self::new(UNKNOWN, "Error", "internal error in the container runtime; see the node's log")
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
    // The layout is that of wasmtime's `Display`, which would print the guest's names in full.
    text.push_str("\nerror while executing at wasm backtrace:");
    for (number, frame) in backtrace.frames().iter().take(REPORTED_FRAMES_MAX).enumerate() {
        let _ = write!(text, "\n  {number:>3}: ");
        if let Some(offset) = frame.module_offset() {
            let _ = write!(text, "{offset:#8x} - ");
        }
        let module = Symbol::Named(frame.module().name().unwrap_or("<unknown>"));
        let unnamed = Symbol::Unnamed { module: None, index: frame.func_index() };
        let function = frame.func_name().map_or(unnamed, Symbol::Named);
        let _ = write!(text, "{}!{}", module.display_name(), function.display_name());
    }
    text
}

#[cfg(test)]
mod tests {
    use wasmtime::{Engine, Instance, Module, Store};

    use super::*;

    /// Traps 100 calls deep, in a function and a module that are both called `name`.
    fn trap_in(name: &str) -> wasmtime::Error {
        let wasm = wat::parse_str(format!(
            r#"(module ${name} (func ${name} (export "run") (param i32)
                (if (i32.eqz (local.get 0)) (then unreachable))
                (call 0 (i32.sub (local.get 0) (i32.const 1)))))"#
        ));
        let engine = Engine::new(&coracle_engine::config::compile_config()).unwrap();
        let module = Module::new(&engine, wasm.unwrap()).unwrap();
        let mut store = Store::new(&engine, ());
        store.set_epoch_deadline(1);
        let instance = Instance::new(&mut store, &module, &[]).unwrap();
        let run = instance.get_typed_func::<i32, ()>(&mut store, "run").unwrap();
        run.call(&mut store, 100).unwrap_err()
    }

    // Threat model: Profiles and traps
    #[test]
    fn trap_messages_are_bounded_whatever_the_names() {
        // Each parameter's type repeats the previous one eight times.
        let parameters = ["S_", "S0_", "S1_"].map(|previous| format!("Fv{}E", previous.repeat(8))).concat();
        let cpp = format!("_Z1f200{}{parameters}", "x".repeat(200));
        for (name, expected) in [
            ("_ZN3app5parse17h0123456789abcdefE", "!app::parse\n"),
            (cpp.as_str(), "!_Z1f200xxx"),
            ("y".repeat(50_000).as_str(), "!yyy"),
        ] {
            let text = describe(&trap_in(name));
            assert!(text.len() < 16 << 10, "{} bytes", text.len());
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.lines().count(), 2 + REPORTED_FRAMES_MAX, "{text}");
        }
        let text = format!("{:#}", trap_in(&cpp));
        assert!(text.contains(&format!("!{cpp}")), "wasmtime's `demangle` feature must stay disabled");
    }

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
