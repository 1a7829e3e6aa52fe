//! A child process: its readiness, recorded output, signals and exit. Every wait fails after [`TIMEOUT`].

use std::io::{BufRead as _, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::captured;
use rustix::process::{Pid, Signal, kill_process};

use super::machines::DATA_DIR;
use super::{TIMEOUT, retry};

/// How the line starts that reports readiness: of `server` and `up`, of `agent`, and of `up -o json`.
const READY_PREFIXES: [&str; 3] = ["kubeconfig: ", "node ", "{"];

/// A child process, killed on drop.
pub(crate) struct Process {
    pub(crate) child: Child,
    recording: Arc<(Mutex<Recording>, Condvar)>,
    /// The number of lines that [`Process::wait_for_line`] has consumed.
    lines_read: usize,
}

#[derive(Default)]
struct Recording {
    stdout: Vec<String>,
    /// Both stdout and stderr.
    combined: String,
    open_streams: usize,
}

/// Spawns `command` and waits for a line starting with `prefix`. Returns the process and the rest of that line.
pub(crate) fn spawn_until_line(mut command: Command, prefix: &str) -> (Process, String) {
    let mut process = Process::spawn(&mut command);
    let line = process.wait_for_line(prefix);
    (process, line)
}

impl Process {
    /// Spawns `coracle up`, `server` or `agent`, and waits until it is ready.
    pub(crate) fn start(command: &mut Command) -> Self {
        Self::try_start(command).unwrap()
    }

    /// Like [`Process::start`], but returns an error that contains the output.
    pub(crate) fn try_start(command: &mut Command) -> Result<Self> {
        let process = Self::spawn(command);
        ensure!(process.has_started()?, "failed to start {command:?}: {}", process.output());
        Ok(process)
    }

    /// Spawns `command`. Records its stdout, and its stderr if that is a pipe, and copies them to the test's output.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut process = Self::spawn_unrecorded(command.stdout(Stdio::piped()));
        let stdout = process.child.stdout.take().unwrap();
        let stderr = process.child.stderr.take();
        process.record(label(command), Box::new(stdout), true);
        if let Some(stderr) = stderr {
            process.record(label(command), Box::new(stderr), false);
        }
        process
    }

    /// Spawns `command` with a pipe as stdout for the caller to read, and its stderr in the test's output.
    pub(crate) fn spawn_piped(command: &mut Command) -> Self {
        Self::spawn_unrecorded(command.stdout(Stdio::piped()).stderr(captured()))
    }

    /// Spawns `command` and leaves its streams to the caller.
    pub(crate) fn spawn_unrecorded(command: &mut Command) -> Self {
        Self { child: command.spawn().unwrap(), recording: Arc::default(), lines_read: 0 }
    }

    /// Waits until the process is ready or has exited.
    pub(crate) fn has_started(&self) -> Result<bool> {
        Ok(self.ready_line()?.is_some())
    }

    /// Waits for the line that reports readiness. Returns `None` if the process exits first.
    pub(super) fn ready_line(&self) -> Result<Option<String>> {
        let is_ready = |line: &&String| READY_PREFIXES.iter().any(|prefix| line.starts_with(prefix));
        self.watch("readiness", &|recording| recording.stdout.iter().find(is_ready).cloned())
    }

    /// Consumes stdout up to the next line that starts with `prefix`, and returns the rest of that line.
    pub(crate) fn wait_for_line(&mut self, prefix: &str) -> String {
        let found = self.watch(prefix, &|recording| {
            let mut unread = recording.stdout.iter().enumerate().skip(self.lines_read);
            unread.find_map(|(index, line)| Some((index, line.strip_prefix(prefix)?.to_owned())))
        });
        let (index, rest) = found.unwrap().unwrap_or_else(|| panic!("no {prefix:?} in: {}", self.output()));
        self.lines_read = index + 1;
        rest
    }

    /// Waits until stdout or stderr contains `text`.
    pub(crate) fn wait_for_output(&self, text: &str) -> Result<()> {
        let found = self.watch(text, &|recording| recording.combined.contains(text).then_some(()))?;
        found.with_context(|| format!("no {text:?} in: {}", self.output()))
    }

    /// Stdout and stderr so far. They can lag behind the process's other effects.
    pub(crate) fn output(&self) -> String {
        self.recording.0.lock().unwrap().combined.clone()
    }

    /// Waits for the process to exit, and returns its complete output.
    pub(crate) fn final_output(mut self) -> Result<String> {
        self.wait();
        self.watch("the end of the output", &|_| None::<()>)?;
        Ok(self.output())
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) fn stop(mut self) -> ExitStatus {
        self.stop_with(Signal::TERM)
    }

    /// Sends a signal and waits for the process to exit.
    pub(crate) fn stop_with(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        retry("the process to exit", || self.child.try_wait()?.with_context(|| self.output()))
    }

    /// Waits until `find` has a result. Returns `None` if the output ends first.
    fn watch<T>(&self, what: &str, find: &dyn Fn(&Recording) -> Option<T>) -> Result<Option<T>> {
        let (recording, changed) = &*self.recording;
        let is_pending = |recording: &mut Recording| recording.open_streams > 0 && find(recording).is_none();
        let (recording, wait) =
            changed.wait_timeout_while(recording.lock().unwrap(), TIMEOUT, is_pending).unwrap();
        ensure!(!wait.timed_out(), "waited {TIMEOUT:?} for {what:?}: {}", recording.combined);
        Ok(find(&recording))
    }

    fn record(&self, label: String, stream: Box<dyn Read + Send>, is_stdout: bool) {
        let shared = Arc::clone(&self.recording);
        shared.0.lock().unwrap().open_streams += 1;
        std::thread::spawn(move || {
            let (recording, changed) = &*shared;
            for line in BufReader::new(stream).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                eprintln!("{label}: {line}");
                let mut recording = recording.lock().unwrap();
                recording.combined.extend([&*line, "\n"]);
                if is_stdout {
                    recording.stdout.push(line.into_owned());
                }
                changed.notify_all();
            }
            recording.lock().unwrap().open_streams -= 1;
            changed.notify_all();
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Names a process in the test's output after its machine, data directory, working directory or program.
fn label(command: &Command) -> String {
    let data = command.get_envs().find_map(|(name, value)| value.filter(|_| name == "CORACLE_DATA_DIR"));
    let path = data.map(Path::new).or(command.get_current_dir()).unwrap_or(command.get_program().as_ref());
    let path = path.to_string_lossy();
    let path = Path::new(path.strip_suffix(DATA_DIR).unwrap_or(&path));
    path.file_name().unwrap_or_default().display().to_string()
}
