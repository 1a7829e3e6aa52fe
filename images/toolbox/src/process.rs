//! Process spawning. Toolbox tools also run as separate processes, so pipeline stages run concurrently.

use std::io::Read as _;
use std::rc::Rc;

use crate::host::{Command, ErrorCode, Pipe, Pollable, Process, processes};
use crate::io::{Input, Io, Output};
use crate::modes::{UMASK, UMASK_DEFAULT, umask};
use crate::paths::{is_dir, list, resolve};

/// The tools provided by the `coreutils` module.
const COREUTILS: [&str; 22] = [
    "awk", "base64", "cut", "diff", "expand", "fold", "gunzip", "gzip", "mktemp", "nl", "od", "paste",
    "readlink", "realpath", "sed", "split", "tr", "truncate", "unexpand", "uniq", "unzip", "zcat",
];
/// The name of the `coreutils` module.
const COREUTILS_MODULE: &str = "coreutils";
/// The default name of this module.
const MODULE: &str = "toolbox";
/// The environment variable that passes this module's name to child processes.
const TOOLBOX: &str = "CORACLE_TOOLBOX";
/// Maximum length of a shebang line, as on Linux.
const INTERPRETER_BYTES_MAX: u64 = 256;
/// Read buffer size.
const CHUNK_BYTES: u64 = 64 << 10;

/// Directories in which tools appear to exist, although they are not files.
const TOOL_DIRECTORIES: [&str; 2] = ["/bin", "/usr/bin"];

/// Returns the names of all toolbox and coreutils tools.
pub fn tools() -> Vec<&'static str> {
    let own = crate::TOOLS.iter().map(|(name, _)| *name).filter(|name| *name != ":");
    let mut names: Vec<&str> = own.chain(COREUTILS).collect();
    names.sort_unstable();
    names
}

/// Returns whether `path` is the virtual path of a tool.
pub fn is_tool_path(path: &str) -> bool {
    path.rsplit_once('/')
        .is_some_and(|(dir, name)| TOOL_DIRECTORIES.contains(&dir) && tools().contains(&name))
}

pub fn is_tool_directory(path: &str) -> bool {
    TOOL_DIRECTORIES.contains(&path)
}

/// Returns the sorted entry names of a directory, including the tools that appear to be in it.
pub fn list_with_tools(dir: &str) -> Result<Vec<String>, String> {
    if !is_tool_directory(dir) {
        return list(dir);
    }
    let mut names = if is_dir(dir) { list(dir)? } else { Vec::new() };
    names.extend(tools().into_iter().map(str::to_owned));
    names.sort();
    names.dedup();
    Ok(names)
}

/// Returns whether the `coreutils` module provides `name`.
pub fn is_coreutil(name: &str) -> bool {
    COREUTILS.contains(&name)
}

thread_local! {
    /// The name used to invoke this module, unless it was a tool name.
    static MODULE_NAME: std::cell::OnceCell<String> = const { std::cell::OnceCell::new() };
}

/// Records this module's name in its image.
pub fn set_module_name(name: &str) {
    MODULE_NAME.with(|recorded| drop(recorded.set(name.to_owned())));
}

/// Returns whether a command that is not a tool refers to this module.
pub fn is_own_name(command: &str) -> bool {
    let is_recorded = std::env::var(TOOLBOX).is_ok_and(|own| own == command);
    command.rsplit('/').next() == Some(MODULE) || command.ends_with(".wasm") || is_recorded
}

fn toolbox() -> String {
    let recorded = MODULE_NAME.with(|recorded| recorded.get().cloned());
    recorded.or_else(|| std::env::var(TOOLBOX).ok()).unwrap_or_else(|| MODULE.to_owned())
}

/// Returns a script's interpreter command from its shebang line, defaulting to `sh`. Returns `None` for a
/// missing file or a WebAssembly module.
pub fn interpreter(path: &str) -> Option<Vec<String>> {
    let mut begin = Vec::new();
    let file = std::fs::File::open(path).ok().filter(|_| path.contains('/') && !is_dir(path))?;
    file.take(INTERPRETER_BYTES_MAX).read_to_end(&mut begin).ok()?;
    if begin.starts_with(b"\0asm") {
        return None;
    }
    let begin = String::from_utf8_lossy(&begin);
    let named = begin.strip_prefix("#!").and_then(|rest| rest.lines().next()).unwrap_or_default();
    let words: Vec<String> = named.split_whitespace().map(str::to_owned).collect();
    Some(if words.is_empty() { vec!["sh".to_owned()] } else { words })
}

/// Builds the argument list for a command, prepending the interpreter of a script or the module of a tool.
fn words(command: &[String], dir: &str) -> Vec<String> {
    let name = command.first().map(String::as_str).unwrap_or_default();
    let script = resolve(dir, name);
    if let Some(mut script_words) = name.contains('/').then(|| interpreter(&script)).flatten() {
        script_words.push(name.to_owned());
        script_words.extend(command.iter().skip(1).cloned());
        // Nested interpreter scripts are not resolved.
        return tool_words(&script_words);
    }
    tool_words(command)
}

fn tool_words(command: &[String]) -> Vec<String> {
    let name = command.first().map(String::as_str).unwrap_or_default();
    let base = name.rsplit('/').next().unwrap_or(name);
    let module = match () {
        () if crate::find(base).is_some() => toolbox(),
        () if is_coreutil(base) => COREUTILS_MODULE.to_owned(),
        () => return command.to_vec(),
    };
    let rest = command.iter().skip(1).cloned();
    [module, base.to_owned()].into_iter().chain(rest).collect()
}

/// Spawns a command.
///
/// # Errors
/// Returns the shell exit code and error message if the command cannot be started.
pub fn spawn(
    command: &[String],
    environment: Vec<(String, String)>,
    dir: &str,
    io: &Io,
) -> Result<Process, (u8, String)> {
    let name = command.first().cloned().unwrap_or_default();
    // Pass a here document through a pipe.
    let (input, document) = match &io.input {
        Input::Text(text) => {
            let pipe = Rc::new(Pipe::new());
            let mut text = text.borrow_mut();
            let at = usize::try_from(text.position()).unwrap_or(usize::MAX);
            let rest = text.get_ref().get(at..).unwrap_or_default().to_vec();
            text.set_position(u64::MAX);
            (Input::Pipe(Rc::clone(&pipe)), Some((pipe, rest)))
        }
        input => (input.clone(), None),
    };
    let mut environment = environment;
    environment.retain(|(name, _)| ![TOOLBOX, UMASK, "PWD"].contains(&name.as_str()));
    environment.push(("PWD".to_owned(), dir.to_owned()));
    // Set the variables only when they differ from the defaults.
    if toolbox() != MODULE {
        environment.push((TOOLBOX.to_owned(), toolbox()));
    }
    if umask() != UMASK_DEFAULT {
        environment.push((UMASK.to_owned(), format!("{:o}", umask())));
    }
    let given = Command {
        arguments: words(command, dir),
        environment,
        working_directory: dir.to_owned(),
        stdin: input.for_child(),
        stdout: io.output.for_child(),
        stderr: io.errors.for_child(),
    };
    let process = processes::spawn(&given).map_err(|code| match code {
        ErrorCode::NotFound => (127, format!("{name}: not found")),
        ErrorCode::NotExecutable => (126, format!("{name}: cannot be executed")),
        ErrorCode::TooManyProcesses => (126, format!("{name}: the container has too many processes")),
        ErrorCode::NoFile => (1, format!("{name}: failed to open redirected file")),
    })?;
    if let Some((pipe, document)) = document {
        let writer = pipe.writer();
        drop((input, pipe));
        for piece in document.chunks(4096) {
            // The command may exit without reading the whole document.
            if writer.blocking_write_and_flush(piece).is_err() {
                break;
            }
        }
    }
    Ok(process)
}

/// Waits for a process to exit and returns its exit code.
pub fn wait(process: &Process) -> u8 {
    loop {
        if let Some(code) = process.exit_code() {
            return code;
        }
        process.subscribe().block();
    }
}

/// Runs a command to completion and returns its exit code.
pub fn run(command: &[String], environment: Vec<(String, String)>, dir: &str, io: &mut Io) -> u8 {
    io.flush();
    match spawn(command, environment, dir, io) {
        Ok(process) => wait(&process),
        Err((code, reason)) => {
            io.eprintln(&reason);
            code
        }
    }
}

/// Runs a command and captures its stdout.
pub fn output(
    command: &[String],
    environment: Vec<(String, String)>,
    dir: &str,
    io: &Io,
) -> Result<(u8, Vec<u8>), (u8, String)> {
    let pipe = Rc::new(Pipe::new());
    let reader = pipe.reader();
    let own = Io { output: Output::Pipe(pipe), ..io.clone() };
    let process = spawn(command, environment, dir, &own)?;
    // The reader sees EOF only after every write handle is dropped.
    drop(own);
    let mut written = Vec::new();
    while let Ok(bytes) = reader.blocking_read(CHUNK_BYTES) {
        written.extend(bytes);
    }
    Ok((wait(&process), written))
}

/// Waits until the process exits or `other` is ready. Returns whether the process exited.
pub fn wait_or(process: &Process, other: &Pollable) -> bool {
    process.exit_code().is_some() || crate::host::poll(&[&process.subscribe(), other]).contains(&0)
}
