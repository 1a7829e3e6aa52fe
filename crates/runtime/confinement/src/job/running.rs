//! The side that waits for the work. One thread serves a job's reads, receives its results, and enforces its limits.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use super::child::encode;
use super::process::{Process, classify};
use super::wire::{self, CHUNK_BYTES};
use super::{Input, JobError, Request};

/// How often the child's memory is measured, and how soon a cancellation takes effect.
const CHECK_PERIOD: Duration = Duration::from_millis(20);
/// A silent child's CPU time is compared after this many timeouts, which is three minutes. Counting them leaves out the
/// time during which the machine is suspended.
const STALL_TIMEOUTS: u32 = 9000;

/// A job that has started. Dropping it kills the child.
pub struct Running {
    name: &'static str,
    link: BufReader<Link>,
    inputs: Vec<Input>,
    numbered_files: Option<PathBuf>,
}

/// The socket to a job. An operation fails with a [`JobError`] as its inner error once the job must stop.
struct Link {
    socket: UnixStream,
    /// `None` if the job runs on a thread, which ends when it finds the socket closed.
    process: Option<Process>,
    cancel: CancellationToken,
    checked_at: Instant,
}

/// Detects a child that neither communicates nor computes. It would never reach its CPU time limit.
#[derive(Default)]
struct StallDetector {
    timeouts: u32,
    cpu_time: Option<Duration>,
}

impl StallDetector {
    /// Records a timeout, and returns whether the child has used no CPU time for [`STALL_TIMEOUTS`] of them.
    fn record_timeout(&mut self, cpu_time: impl FnOnce() -> Option<Duration>) -> bool {
        self.timeouts += 1;
        if self.timeouts < STALL_TIMEOUTS {
            return false;
        }
        self.timeouts = 0;
        let earlier = std::mem::replace(&mut self.cpu_time, cpu_time());
        earlier.is_some() && earlier == self.cpu_time
    }
}

impl Running {
    pub(super) fn start(request: Request, cancel: CancellationToken) -> Result<Self, JobError> {
        let Request { entry, parameters, inputs, limits, memory_hint } = request;
        let name = entry.name;
        let failed =
            |error: &dyn std::fmt::Display| JobError::Interrupted(format!("failed to start {name}: {error}"));
        let parameters = parameters.map_err(|error| failed(&error))?;
        let (socket, far) = socket_pair().map_err(|error| failed(&error))?;

        let process = if super::is_available() {
            Some(Process::spawn(name, limits, memory_hint, far.into()).map_err(|error| failed(&error))?)
        } else {
            // It fails only if the parent has stopped waiting.
            super::spawn_thread(Box::new(move || drop(entry.serve(far.into()))))?;
            None
        };

        let link = BufReader::new(Link { socket, process, cancel, checked_at: Instant::now() });
        let mut running = Self { name, link, inputs, numbered_files: None };
        running.write(wire::MESSAGE, &parameters)?;
        Ok(running)
    }

    /// Lets the job read the files `0`, `1`, and so on in `directory`. Their indexes follow those of its inputs.
    pub fn share_numbered_files(&mut self, directory: &Path) {
        self.numbered_files = Some(directory.to_owned());
    }

    /// Frees the inputs of a job that has read them.
    pub fn release_inputs(&mut self) {
        self.inputs.clear();
    }

    /// Receives a message of up to `bytes_max` encoded bytes.
    ///
    /// # Errors
    /// See [`JobError`].
    pub fn receive<T: DeserializeOwned>(&mut self, bytes_max: usize) -> Result<T, JobError> {
        let message = self.receive_frame(wire::MESSAGE, bytes_max)?;
        postcard::from_bytes(&message).map_err(|_| self.violation())
    }

    /// Receives the next part of a content; `None` at its end.
    ///
    /// # Errors
    /// See [`JobError`].
    pub fn receive_chunk(&mut self) -> Result<Option<Vec<u8>>, JobError> {
        let chunk = self.receive_frame(wire::DATA, 0)?;
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    /// Receives a whole content that the job has announced to have `bytes`. The caller must limit that.
    ///
    /// # Errors
    /// See [`JobError`].
    pub fn receive_content(&mut self, bytes: usize) -> Result<Vec<u8>, JobError> {
        let mut content = Vec::with_capacity(bytes);
        while let Some(chunk) = self.receive_chunk()? {
            if content.len() + chunk.len() > bytes {
                return Err(self.violation());
            }
            content.extend_from_slice(&chunk);
        }
        if content.len() == bytes { Ok(content) } else { Err(self.violation()) }
    }

    /// The error for a message that a correct job never sends.
    #[must_use]
    pub fn violation(&self) -> JobError {
        JobError::Rejected(format!("{} returned an invalid result", self.name))
    }

    fn receive_frame(&mut self, expected: u8, message_bytes_max: usize) -> Result<Vec<u8>, JobError> {
        loop {
            match wire::read(&mut self.link, message_bytes_max).map_err(|error| self.diagnose(error))? {
                (tag, payload) if tag == expected => return Ok(payload),
                (wire::READ, request) => self.serve_read(&request)?,
                (wire::FAILURE, message) => return Err(classify(&message)),
                _ => return Err(self.violation()),
            }
        }
    }

    fn serve_read(&mut self, request: &[u8]) -> Result<(), JobError> {
        let (index, offset): (usize, u64) = postcard::from_bytes(request).map_err(|_| self.violation())?;
        let read = match (self.inputs.get(index), &self.numbered_files) {
            (Some(Input::Bytes(bytes)), _) => Ok(slice_at(bytes, offset)),
            (Some(Input::File(path)), _) => read_at(path, offset),
            (None, Some(directory)) => {
                read_at(&directory.join((index - self.inputs.len()).to_string()), offset)
            }
            (None, None) => return Err(self.violation()),
        };
        let response = read.and_then(|(size, chunk)| Ok((encode(&size)?, chunk)));
        let (size, chunk) = response.map_err(|error| {
            JobError::Interrupted(format!("failed to read the input of {}: {error}", self.name))
        })?;

        self.write(wire::MESSAGE, &size)?;
        self.write(wire::DATA, &chunk)
    }

    fn write(&mut self, tag: u8, payload: &[u8]) -> Result<(), JobError> {
        wire::write(self.link.get_mut(), tag, payload).map_err(|error| self.diagnose(error))
    }

    fn diagnose(&mut self, error: io::Error) -> JobError {
        if error.kind() == io::ErrorKind::FileTooLarge {
            return JobError::Rejected(format!("the result of {} is too large", self.name));
        }
        match (error.downcast::<JobError>(), &mut self.link.get_mut().process) {
            (Ok(stopped), _) => stopped,
            (Err(_), Some(process)) => process.diagnose(),
            (Err(_), None) => JobError::Interrupted(format!("{} ended unexpectedly", self.name)),
        }
    }
}

impl Link {
    fn retry(
        &mut self,
        operation: &mut dyn FnMut(&mut UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut stall = StallDetector::default();
        loop {
            self.check().map_err(io::Error::other)?;
            match operation(&mut self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            if stall.record_timeout(|| self.process.as_ref().and_then(Process::cpu_time)) {
                let stalled = JobError::Interrupted("the job made no progress for three minutes".to_owned());
                return Err(io::Error::other(stalled));
            }
        }
    }

    fn check(&mut self) -> Result<(), JobError> {
        if self.cancel.is_cancelled() {
            return Err(JobError::Interrupted("the result is no longer needed".to_owned()));
        }
        if let Some(process) = &self.process
            && self.checked_at.elapsed() >= CHECK_PERIOD
        {
            self.checked_at = Instant::now();
            process.check_memory()?;
        }
        Ok(())
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(&mut |socket| socket.read(buffer))
    }
}

impl Write for Link {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.retry(&mut |socket| socket.write(data))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the parent's end, which blocks for at most a [`CHECK_PERIOD`], and the job's.
fn socket_pair() -> io::Result<(UnixStream, UnixStream)> {
    let (near, far) = UnixStream::pair()?;
    near.set_read_timeout(Some(CHECK_PERIOD))?;
    near.set_write_timeout(Some(CHECK_PERIOD))?;
    Ok((near, far))
}

/// Returns the size of `bytes`, and the chunk at `offset`.
fn slice_at(bytes: &Bytes, offset: u64) -> (u64, Bytes) {
    let size = bytes.len() as u64;
    let start = offset.min(size) as usize;
    (size, bytes.slice(start..bytes.len().min(start + CHUNK_BYTES)))
}

/// Returns the size of a file, and the chunk at `offset`.
fn read_at(path: &Path, offset: u64) -> io::Result<(u64, Bytes)> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    let mut chunk = vec![0; size.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut chunk)?;
    Ok((size, chunk.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_job_is_stalled_only_if_it_uses_no_cpu_time() {
        let mut stall = StallDetector::default();
        let periods = [(None, false), (None, false), (Some(1), false), (Some(2), false), (Some(2), true)];
        for (seconds, expected) in periods {
            let time = seconds.map(Duration::from_secs);
            assert!((1..STALL_TIMEOUTS).all(|_| !stall.record_timeout(|| time)));
            assert_eq!(stall.record_timeout(|| time), expected, "{time:?}");
        }
    }
}
