//! Compiles modules in child processes. wasmtime can neither cancel a compilation nor bound its memory,
//! but a child can be killed when the module is no longer needed or it uses too much memory.
//!
//! The child is this executable with a different `argv[0]`. It reads the module from stdin, which stays open
//! while the parent waits, and writes the compiled code to stdout. Its optional argument is the CPU type to
//! cross-compile for, `--winch` or `--check`.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::process::{Resource, Rlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wasmtime::Engine;

use crate::error::ProgramError;
use crate::{config, reexec};

/// The `argv[0]` that makes this executable act as the compiler.
pub const ARG0: &str = "coracle-compiler";
/// The argument that makes the child check the module instead of compiling it.
const CHECK: &str = "--check";
/// The argument that makes the child compile with Winch.
const WINCH: &str = "--winch";
/// The child's nice increment: running containers take priority over compilation.
const NICENESS: i32 = 10;
/// CPU time allowed for any module, and in addition for each MiB of it, in seconds. Real programs take about one
/// second per MiB.
const CPU_S_BASE: u64 = 60;
const CPU_S_PER_MIB: u64 = 30;
/// Memory allowed per byte of the module; wasmtime needs about 30.
const MEMORY_PER_BYTE: u64 = 96;
/// Memory allowed on top of the per-byte allowance.
const MEMORY_BASE_BYTES: u64 = 512 << 20;
/// How often the child's memory usage is checked.
const MEMORY_POLL_PERIOD: Duration = Duration::from_millis(20);
/// Maximum bytes read from the child's stderr.
const STDERR_BYTES_MAX: u64 = 4 << 10;

/// Why a module was not compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompilerError {
    /// The module is invalid or exceeds a limit, so another attempt would fail too.
    #[error("{0}")]
    Rejected(String),
    /// The compiler could not be started or was killed.
    #[error("{0}")]
    Interrupted(String),
}

/// Whether this executable can be re-executed as the compiler.
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Records that this executable acts as the compiler when it is started as one.
pub fn set_available() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
}

/// Whether modules can be compiled by a child.
pub fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

/// The main function of the child. It runs `static_check` for a call of [`check`], since only the host functions
/// know which imports exist.
pub fn compile_input(static_check: fn(&[u8]) -> Result<(), ProgramError>) -> wasmtime::Result<()> {
    coracle_confinement::prepare_child()?;
    // Best effort: compilation works without these.
    let _ = rustix::process::nice(NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", "1000");

    let mut input = io::stdin().lock();
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let mut wasm = Vec::new();
    input.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut wasm)?;
    drop(input);
    // The soft limit comes first, so that the parent sees SIGXCPU rather than SIGKILL.
    let seconds = CPU_S_BASE + CPU_S_PER_MIB * (wasm.len() as u64 >> 20);
    let _ = rustix::process::setrlimit(
        Resource::Cpu,
        Rlimit { current: Some(seconds), maximum: Some(seconds + 5) },
    );
    coracle_confinement::confine(coracle_confinement::Profile::Compiler)?;
    std::thread::spawn(|| {
        // EOF on stdin means that the parent has stopped waiting.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let config = match std::env::args().nth(1).as_deref() {
        None => config::compile_config(),
        Some(CHECK) => {
            return static_check(&wasm).map_err(|error| wasmtime::Error::msg(error.to_string()));
        }
        Some(WINCH) => config::winch_config(),
        Some(processor) => config::cross_compile_config(processor)?,
    };
    let code = config::compile(&Engine::new(&config)?, &wasm)?;
    let mut output = io::stdout().lock();
    output.write_all(&code)?;
    output.flush()?;
    Ok(())
}

/// Compiles a module for this machine, or for `processor`. Dropping the future kills the child.
///
/// # Errors
/// See [`CompilerError`].
pub(crate) async fn compile(wasm: &[u8], processor: Option<&str>) -> Result<Vec<u8>, CompilerError> {
    run_child(wasm, processor).await
}

/// Like [`compile`] for this machine, but with Winch.
///
/// # Errors
/// See [`CompilerError`].
pub(crate) async fn compile_with_winch(wasm: &[u8]) -> Result<Vec<u8>, CompilerError> {
    run_child(wasm, Some(WINCH)).await
}

/// Runs the check that was passed to [`compile_input`], within the compiler's limits.
///
/// # Errors
/// See [`CompilerError`].
pub fn check(wasm: &[u8]) -> BoxFuture<'_, Result<(), CompilerError>> {
    Box::pin(async move { run_child(wasm, Some(CHECK)).await.map(drop) })
}

async fn run_child(wasm: &[u8], argument: Option<&str>) -> Result<Vec<u8>, CompilerError> {
    use CompilerError::{Interrupted, Rejected};
    let text = |error: io::Error| Interrupted(format!("failed to run compiler process: {error}"));
    let mut child = reexec::command(None, ARG0)
        .map_err(text)?
        .args(argument)
        // A confined process cannot read the limit of its cgroup.
        .env("RAYON_NUM_THREADS", std::thread::available_parallelism().map_or(1, usize::from).to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(text)?;
    let (Some(mut input), Some(output), Some(stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(Interrupted("failed to open pipes to the compiler process".to_owned()));
    };
    let id = child.id().unwrap_or_default();
    // The limit must be reached before the kernel kills the child, or the module would be retried.
    let machine_bytes = Some(coracle_util::memory::capacity_bytes() / 4 * 3).filter(|bytes| *bytes > 0);
    let memory_max =
        (MEMORY_BASE_BYTES + wasm.len() as u64 * MEMORY_PER_BYTE).min(machine_bytes.unwrap_or(u64::MAX));
    let code_bytes_max = memory_max / 2;
    let compilation = async {
        let mut code = Vec::new();
        let mut message = String::new();
        let mut output = output.take(code_bytes_max);
        let mut stderr = stderr.take(STDERR_BYTES_MAX);
        let write = async {
            // A child that exits early reports the reason on stderr.
            let _ = input.write_all(&(wasm.len() as u64).to_le_bytes()).await;
            let _ = input.write_all(wasm).await;
        };
        let read = async {
            output.read_to_end(&mut code).await?;
            // A child that has more to write then fails.
            let is_complete = output.limit() > 0;
            drop(output);
            if is_complete { Ok(()) } else { Err(io::ErrorKind::FileTooLarge.into()) }
        };
        let (read, _, ()) = tokio::join!(read, stderr.read_to_string(&mut message), write);
        read.map_err(text)?;
        let status = child.wait().await.map_err(text)?;
        drop(input);
        match status.success() {
            true => Ok(code),
            false if status.signal() == Some(libc::SIGXCPU) => {
                Err(Rejected("compilation exceeded its CPU time limit".to_owned()))
            }
            false if message.is_empty() => {
                Err(Interrupted(format!("the compiler exited unexpectedly ({status})")))
            }
            false if is_shortage(&message) => Err(Interrupted(message)),
            false => Err(Rejected(message)),
        }
    };
    tokio::select! {
        done = compilation => return done,
        () = memory_exceeded(id, memory_max) => {}
    }
    // Waits, so that its memory is free before the next compiler starts.
    child.kill().await.map_err(text)?;
    Err(Rejected(format!("compilation exceeded the limit of {} MiB of memory", memory_max >> 20)))
}

/// Whether the compiler failed because the machine was short of memory or threads.
fn is_shortage(message: &str) -> bool {
    let codes = [libc::EAGAIN, libc::ENOMEM].map(io::Error::from_raw_os_error);
    message.starts_with("memory allocation of ")
        || codes
            .iter()
            .any(|code| message.contains(&code.to_string()) || message.contains(&format!("{code:?}")))
}

/// Completes once the RSS of `pid` exceeds `bytes_max`; never without `/proc`.
async fn memory_exceeded(pid: u32, bytes_max: u64) {
    let page_bytes = rustix::param::page_size() as u64;
    loop {
        tokio::time::sleep(MEMORY_POLL_PERIOD).await;
        let pages = fs::read_to_string(format!("/proc/{pid}/statm"));
        let pages = pages.ok().and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
        if pages.is_some_and(|pages| pages * page_bytes > bytes_max) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortages_are_not_blamed_on_the_module() {
        let no_thread = format!("failed to spawn thread: {:?}", io::Error::from_raw_os_error(libc::EAGAIN));
        assert!(is_shortage(&no_thread) && is_shortage("memory allocation of 64 bytes failed"));
        assert!(!is_shortage("type mismatch: expected i32"));
    }
}
