//! Compiles large modules in processes of their own. wasmtime can neither stop a compilation nor bound its memory:
//! a process is killed when nobody wants the module any more, or when it grows beyond what such a module needs.
//!
//! The child is this same program under another name. It reads the module from its standard input, which stays open
//! as long as somebody waits, and writes the compiled code to its standard output. Its argument, if it has one, is the
//! processor of another machine to compile for.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use wasmtime::Engine;

use crate::engine;

/// The name by which this program knows that it is to compile.
const ARG0: &str = "coracle-compiler";
/// How much lower than others' the child's priority is: what runs goes before what may run later.
const NICENESS: i32 = 10;
/// Seconds of processor time after which a compilation is given up. The largest programs known take two minutes.
const CPU_S_MAX: u64 = 3600;
/// What a compilation may hold: this many bytes for each byte of the module, of which wasmtime needs some 30, …
const MEMORY_PER_BYTE: u64 = 96;
/// … and this many besides.
const MEMORY_BASE_BYTES: u64 = 512 << 20;
/// How often that is looked at.
const MEMORY_POLL_PERIOD: Duration = Duration::from_millis(100);
/// Bytes of a child's complaint that are read.
const STDERR_BYTES_MAX: u64 = 4 << 10;

/// Whether children of this process can compile.
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// To be called first of all by a program that runs containers: in a child that is to compile a module it does
/// that, and the program must end with the code that it returns. Programs that never call this compile in their own
/// process, and refuse modules that would keep it busy for too long.
#[must_use]
pub fn compile_if_child() -> Option<ExitCode> {
    if std::env::args_os().next().as_deref() != Some(OsStr::new(ARG0)) {
        IS_AVAILABLE.store(true, Ordering::Relaxed);
        return None;
    }
    Some(match compile_input() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Who started it may have gone.
            let _ = write!(io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    })
}

/// Whether modules can be compiled by a child.
pub(crate) fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

fn compile_input() -> wasmtime::Result<()> {
    // As far as the system lets it: none of these is needed to compile.
    let _ = rustix::process::nice(NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    let limit = Rlimit { current: Some(CPU_S_MAX), maximum: Some(CPU_S_MAX) };
    let _ = rustix::process::setrlimit(Resource::Cpu, limit);

    let mut input = io::stdin().lock();
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let mut wasm = Vec::new();
    input.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut wasm)?;
    drop(input);
    std::thread::spawn(|| {
        // Its end is that of whoever waits.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let cross_config =
        std::env::args().nth(1).map(|processor| engine::cross_compile_config(&processor)).transpose()?;
    let engine = Engine::new(&cross_config.unwrap_or_else(engine::compile_config))?;
    let code = engine::compile(&engine, &wasm)?;
    let mut output = io::stdout().lock();
    output.write_all(&code)?;
    output.flush()?;
    Ok(())
}

/// The compiled code of a module, for this machine or for another `processor`. The child ends when this is dropped.
///
/// # Errors
/// What the compiler says, or that the module takes too much.
pub(crate) async fn compile(wasm: &[u8], processor: Option<&str>) -> Result<Vec<u8>, String> {
    let text = |error: io::Error| format!("cannot start a compiler: {error}");
    let mut child = Command::new(current_exe().map_err(text)?)
        .arg0(ARG0)
        .args(processor)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(text)?;
    let (Some(mut input), Some(mut output), Some(stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err("cannot talk to the compiler".to_owned());
    };
    let id = child.id().unwrap_or_default();
    let memory_max = MEMORY_BASE_BYTES + wasm.len() as u64 * MEMORY_PER_BYTE;
    let compilation = async {
        let (mut code, mut message) = (Vec::new(), String::new());
        let mut stderr = stderr.take(STDERR_BYTES_MAX);
        let write = async {
            // One that ended early says why.
            let _ = input.write_all(&(wasm.len() as u64).to_le_bytes()).await;
            let _ = input.write_all(wasm).await;
        };
        let (read, _, ()) =
            tokio::join!(output.read_to_end(&mut code), stderr.read_to_string(&mut message), write);
        read.map_err(|error| error.to_string())?;
        let status = child.wait().await.map_err(|error| error.to_string())?;
        drop(input);
        match status.success() {
            true => Ok(code),
            false if message.is_empty() => Err(format!("the compiler ended early ({status})")),
            false => Err(message),
        }
    };
    tokio::select! {
        done = compilation => done,
        () = memory_exceeded(id, memory_max) => {
            Err(format!("compiling it takes more than {} MiB of memory", memory_max >> 20))
        }
    }
}

/// This program; on Linux whatever has become of its file since it started.
fn current_exe() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// Waits until a process holds more than `bytes_max` bytes of memory; for ever without `/proc`.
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
