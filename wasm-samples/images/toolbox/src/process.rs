//! Starting other programs: tools of this one too, each in a process of its own, so that the parts of a pipe run at the
//! same time.

use std::io::Read as _;
use std::rc::Rc;

use crate::host::{Command, ErrorCode, Pipe, Pollable, Process, processes};
use crate::io::{Input, Io, Output};
use crate::modes::{UMASK, UMASK_DEFAULT, umask};
use crate::paths::{is_dir, resolve};

/// Tools that are in a module of their own, made of uutils' coreutils and others' `sed` and `awk`.
const COREUTILS: [&str; 22] = [
    "awk", "base64", "cut", "diff", "expand", "fold", "gunzip", "gzip", "mktemp", "nl", "od", "paste",
    "readlink", "realpath", "sed", "split", "tr", "truncate", "unexpand", "uniq", "unzip", "zcat",
];
/// That module.
const COREUTILS_MODULE: &str = "coreutils";
/// What this module is called, unless it was started by another name.
const MODULE: &str = "toolbox";
/// The variable by which processes know that name.
const TOOLBOX: &str = "CORACLE_TOOLBOX";
/// Bytes of a script that may name its interpreter, as in Linux.
const INTERPRETER_BYTES_MAX: u64 = 256;
/// Bytes that are read at a time.
const CHUNK_BYTES: u64 = 64 << 10;

/// Where tools would be, were they files: whoever asks for one of them there is told that it exists.
const TOOL_DIRECTORIES: [&str; 2] = ["/bin", "/usr/bin"];

/// The names of all tools, of both modules.
pub fn tools() -> Vec<&'static str> {
    let own = crate::TOOLS.iter().map(|(name, _)| *name).filter(|name| *name != ":");
    let mut names: Vec<&str> = own.chain(COREUTILS).collect();
    names.sort_unstable();
    names
}

/// Whether a path is that of a tool. There is no such file.
pub fn is_tool_path(path: &str) -> bool {
    path.rsplit_once('/')
        .is_some_and(|(dir, name)| TOOL_DIRECTORIES.contains(&dir) && tools().contains(&name))
}

pub fn is_tool_directory(path: &str) -> bool {
    TOOL_DIRECTORIES.contains(&path)
}

/// Whether a name is one of a tool in the other module.
pub fn is_coreutil(name: &str) -> bool {
    COREUTILS.contains(&name)
}

thread_local! {
    /// What this module was called by, if not by the name of a tool.
    static CALLED: std::cell::OnceCell<String> = const { std::cell::OnceCell::new() };
}

/// Keeps in mind what this module is called in its image.
pub fn called(name: &str) {
    CALLED.with(|called| drop(called.set(name.to_owned())));
}

/// Whether this module may have been started by a name that is no command: its own, or that of its container, by which
/// runtimes start what has arguments only.
pub fn is_own_name(name: &str) -> bool {
    const MAIN: u32 = 1;
    let is_container =
        processes::own_id() == MAIN && name.bytes().all(|b| b == b'-' || b.is_ascii_alphanumeric());
    [MODULE, "busybox"].contains(&name) || is_container || std::env::var(TOOLBOX).is_ok_and(|own| own == name)
}

fn toolbox() -> String {
    let called = CALLED.with(|called| called.get().cloned());
    called.or_else(|| std::env::var(TOOLBOX).ok()).unwrap_or_else(|| MODULE.to_owned())
}

/// What runs the script at a path: the words after its `#!`, or else a shell. Nothing if there is no such file, or if it
/// is a module.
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

/// The words that start a command: those of tools name their module first.
fn words(command: &[String], dir: &str) -> Vec<String> {
    let name = command.first().map(String::as_str).unwrap_or_default();
    let script = resolve(dir, name);
    if let Some(mut script_words) = name.contains('/').then(|| interpreter(&script)).flatten() {
        script_words.push(name.to_owned());
        script_words.extend(command.iter().skip(1).cloned());
        // An interpreter that is a script itself is not looked into.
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

/// Starts a command.
///
/// # Errors
/// The exit code that a shell has for it, and why.
pub fn spawn(
    command: &[String],
    environment: Vec<(String, String)>,
    dir: &str,
    io: &Io,
) -> Result<Process, (u8, String)> {
    let name = command.first().cloned().unwrap_or_default();
    // A here document comes through a pipe.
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
    // Where it is called as usual, nobody needs to be told.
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
        stdin: input.of_process(),
        stdout: io.output.of_process(),
        stderr: io.errors.of_process(),
    };
    let process = processes::spawn(&given).map_err(|code| match code {
        ErrorCode::NotFound => (127, format!("{name}: not found")),
        ErrorCode::NotExecutable => (126, format!("{name}: cannot be executed")),
        ErrorCode::TooManyProcesses => (126, format!("{name}: the container has too many processes")),
        ErrorCode::NoFile => (1, format!("{name}: a redirection cannot be opened")),
    })?;
    if let Some((pipe, document)) = document {
        let writer = pipe.writer();
        drop((input, pipe));
        for piece in document.chunks(4096) {
            // Whoever does not read it all has read enough.
            if writer.blocking_write_and_flush(piece).is_err() {
                break;
            }
        }
    }
    Ok(process)
}

/// Waits for the end of a process; its exit code.
pub fn wait(process: &Process) -> u8 {
    loop {
        if let Some(code) = process.exit_code() {
            return code;
        }
        process.subscribe().block();
    }
}

/// Runs a command to its end.
pub fn run(command: &[String], environment: Vec<(String, String)>, dir: &str, io: &mut Io) -> u8 {
    io.flush();
    match spawn(command, environment, dir, io) {
        Ok(process) => wait(&process),
        Err((code, why)) => {
            io.complain(&why);
            code
        }
    }
}

/// Runs a command, and gives back what it writes.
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
    // The end comes when nobody can write any more.
    drop(own);
    let mut written = Vec::new();
    while let Ok(bytes) = reader.blocking_read(CHUNK_BYTES) {
        written.extend(bytes);
    }
    Ok((wait(&process), written))
}

/// Waits until a process has ended or something else happens, whichever is first; whether it has ended.
pub fn wait_or(process: &Process, other: &Pollable) -> bool {
    process.exit_code().is_some() || crate::host::poll(&[&process.subscribe(), other]).contains(&0)
}
