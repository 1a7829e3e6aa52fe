//! Child processes for core modules: the equivalent of `coracle:process`.
//!
//! | imported from `coracle_process` | does |
//! |---|---|
//! | `pipe(reader, writer) -> errno` | creates a pipe and writes its descriptors to `reader` and `writer` |
//! | `spawn(arguments, length, environment, length, directory, length, stdin, stdout, stderr, process) -> errno` | starts the program that the first argument names, as `kubectl exec` does, and writes a descriptor to `process`. Arguments and variables (`NAME=value`) are NUL-terminated. The streams are the caller's descriptors: standard streams, pipe ends or files. An input file is read from its current offset; output files are appended to |
//! | `wait(process, code) -> errno` | waits for the process to exit and writes its exit code to `code`; `poll_oneoff` reports the exit as `fd_read` |
//! | `kill(process, signal) -> errno` | sends a signal: 2 acts like Ctrl-C, 15 like a container stop, and 9 kills immediately |
//!
//! A process keeps running when its descriptor is closed. A pipe closes once all descriptors of its other end
//! are closed, in every process.

use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::abi::Errno;
use super::descriptors::{Descriptor, Origin};
use super::{Call, Result};
use crate::files::PATH_BYTES_MAX;
use crate::spawn::{Environment, SpawnError, Spawner};
use crate::stdio::{Sink, Stdin, Stdio, pipe_pair};

/// Maximum total size of the arguments, and of the environment, as for `execve`.
const STRINGS_BYTES_MAX: usize = 2 << 20;

impl From<SpawnError> for Errno {
    fn from(error: SpawnError) -> Self {
        match error {
            SpawnError::NotFound => Self::Noent,
            SpawnError::NotExecutable => Self::Noexec,
            SpawnError::TooMany => Self::Again,
        }
    }
}

pub(super) fn pipe(call: &mut Call<'_>, reader: u32, writer: u32) -> Result<()> {
    let (read, write) =
        pipe_pair(call.guest.spawner().ok_or(Errno::Nomem)?.budget()).map_err(|_| Errno::Nomem)?;
    let read = Descriptor::reader(Stdin::Shared(read));
    let read = call.descriptors().add(read)?;
    let write = Descriptor::writer(Sink::Shared(write));
    let write = call.descriptors().add(write)?;
    call.memory.write_u32(reader, read)?;
    call.memory.write_u32(writer, write)
}

/// Reads a sequence of NUL-terminated strings.
fn read_strings(call: &Call<'_>, ptr: u32, length: u32) -> Result<Vec<String>> {
    let all = call.memory.read_string(ptr, length, STRINGS_BYTES_MAX)?;
    Ok(all.split_terminator('\0').map(str::to_owned).collect())
}

fn stdin(call: &mut Call<'_>, spawner: &Spawner, fd: u32) -> Result<Stdin> {
    match call.descriptors().get(fd)? {
        Descriptor::Input { origin, .. } => Ok(origin.clone().unwrap_or_else(|| spawner.stdio.stdin.clone())),
        Descriptor::File(file) if file.read => Ok(Stdin::file(file.open.clone(), file.position)),
        _ => Err(Errno::Badf.into()),
    }
}

fn sink(call: &mut Call<'_>, spawner: &Spawner, fd: u32) -> Result<Sink> {
    match call.descriptors().get(fd)? {
        Descriptor::Output { origin, .. } => Ok(match origin {
            Origin::Stdout => spawner.stdio.stdout.clone(),
            Origin::Stderr => spawner.stdio.stderr.clone(),
            Origin::Pipe(sink) => sink.clone(),
        }),
        Descriptor::File(file) if file.write => Ok(Sink::File(file.open.clone(), file.permit.clone())),
        _ => Err(Errno::Badf.into()),
    }
}

#[expect(clippy::too_many_arguments, reason = "core modules cannot pass structs")]
pub(super) async fn spawn(
    call: &mut Call<'_>,
    arguments: u32,
    arguments_length: u32,
    environment: u32,
    environment_length: u32,
    directory: u32,
    directory_length: u32,
    input: u32,
    output: u32,
    errors: u32,
    process: u32,
) -> Result<()> {
    let arguments = read_strings(call, arguments, arguments_length)?;
    let variables = read_strings(call, environment, environment_length)?;
    let pair = |text: String| text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    let variables = variables.into_iter().map(pair).collect::<Option<_>>().ok_or(Errno::Inval)?;
    let directory = call.memory.read_string(directory, directory_length, PATH_BYTES_MAX)?;
    let spawner = call.guest.spawner().cloned().ok_or(Errno::Notsup)?;
    let stdio = Stdio {
        stdin: stdin(call, &spawner, input)?,
        stdout: sink(call, &spawner, output)?,
        stderr: sink(call, &spawner, errors)?,
        tty: spawner.stdio.tty,
    };
    let environment = Environment { variables, working_dir: Some(directory) };
    let child = spawner.spawn(arguments, environment, stdio).await.map_err(Errno::from)?;
    let fd = call.descriptors().add(Descriptor::Process(child))?;
    call.memory.write_u32(process, fd)
}

pub(super) async fn wait(call: &mut Call<'_>, process: u32, code: u32) -> Result<()> {
    let Descriptor::Process(child) = call.descriptors().get_mut(process)? else {
        return Err(ErrorCode::Invalid.into());
    };
    let exit_code = child.wait().await;
    call.memory.write_u32(code, (exit_code & 0xff) as u32)
}

pub(super) fn kill(call: &mut Call<'_>, process: u32, signal: u32) -> Result<()> {
    let Descriptor::Process(child) = call.descriptors().get(process)? else {
        return Err(ErrorCode::Invalid.into());
    };
    match signal {
        2 => child.signals().interrupt.cancel(),
        9 => child.signals().kill.cancel(),
        15 => child.signals().terminate.cancel(),
        _ => return Err(Errno::Inval.into()),
    }
    Ok(())
}
