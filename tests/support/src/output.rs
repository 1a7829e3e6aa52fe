//! Routes logs and the output of child processes to Rust's test harness, which shows them only if a test fails.
//!
//! The harness captures `eprint!` on a test's thread and on the threads spawned from it. It does not capture writes
//! to the standard streams, which child processes inherit by default.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::thread;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

use crate::cache_variables;

/// The runtime's threads. They serve all tests in a process, but the harness attributes them to the first one.
const SHARED_THREADS: [&str; 2] = ["guest", "compile"];
/// The size at which a test stops collecting the log of the shared threads.
const SHARED_LOG_BYTES_MAX: usize = 1 << 20;

static SHARED_LOGS: Mutex<Vec<Weak<Mutex<String>>>> = Mutex::new(Vec::new());

/// Collects the log of the threads that tests share, and adds it to the test's output on drop.
#[derive(Debug)]
pub struct Logs(Arc<Mutex<String>>);

impl Logs {
    /// Adds warnings, or the events that `RUST_LOG` selects, to the test's output.
    #[must_use]
    pub fn capture() -> Self {
        let filter =
            EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,openraft=error"));
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        // Fails if an earlier test has set the subscriber.
        let _ = subscriber.with_writer(|| LogWriter).try_init();
        let log = Arc::new(Mutex::new(String::new()));
        let mut logs = SHARED_LOGS.lock();
        logs.retain(|log| log.strong_count() > 0);
        logs.push(Arc::downgrade(&log));
        Self(log)
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        let log = self.0.lock();
        if !log.is_empty() {
            eprint!("log of the threads shared with other tests:\n{log}");
        }
    }
}

struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        if thread::current().name().is_some_and(|name| SHARED_THREADS.contains(&name)) {
            for log in SHARED_LOGS.lock().iter().filter_map(Weak::upgrade) {
                let mut log = log.lock();
                if log.len() < SHARED_LOG_BYTES_MAX {
                    log.push_str(&text);
                }
            }
        } else {
            eprint!("{text}");
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a command that uses the shared cache. Its stderr is a pipe, so either wait for its `output` or
/// replace the pipe with [`captured`].
#[must_use]
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.envs(cache_variables()).stderr(Stdio::piped());
    command
}

/// Returns a stream for a child process that leads to the test's output.
#[must_use]
pub fn captured() -> Stdio {
    let (reader, writer) = io::pipe().unwrap();
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
    writer.into()
}
