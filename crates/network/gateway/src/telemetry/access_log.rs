//! The access log: one JSON line per request, written by a dedicated thread. Query strings are omitted, since
//! they can carry tokens.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, SyncSender};

use coracle_util::disk_reserve::Unreserved;
use serde_json::json;

use super::{RequestOutcome, RequestSummary, text};

/// Maximum queued lines; further ones are dropped rather than delay requests.
const LINES_MAX: usize = 8192;
/// Maximum queued lines added to one write.
const BATCH_LINES_MAX: usize = 256;
/// Maximum length of a field that the client chooses; the rest is cut off.
const FIELD_BYTES_MAX: usize = 1024;

/// A handle to the writer thread.
#[derive(Debug)]
pub(crate) struct AccessLog(SyncSender<String>);

impl AccessLog {
    /// Appends to a file, or with `-` to the standard output.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let output: Box<dyn Write + Send> = if path == Path::new("-") {
            Box::new(io::stdout())
        } else {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
            if file.metadata()?.is_file() { Box::new(LogFile(file)) } else { Box::new(file) }
        };
        let (sender, lines) = mpsc::sync_channel(LINES_MAX);
        std::thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || write_lines(&lines, output))?;
        Ok(Self(sender))
    }

    pub(super) fn write(&self, request: &RequestSummary, outcome: &RequestOutcome<'_>) {
        let line = json!({
            "time": jiff::Timestamp::try_from(request.time).unwrap_or_default().to_string(),
            "client": request.client,
            "method": truncate(request.method.as_str()),
            "host": text(request.host.as_ref()).map(truncate),
            "path": truncate(request.uri.path()),
            "protocol": format!("{:?}", request.version),
            "status": outcome.status,
            "duration_ms": outcome.duration.as_micros() as f64 / 1000.0,
            "bytes_received": outcome.bytes_received,
            "bytes_sent": outcome.bytes_sent,
            "route": outcome.source.map(|source| format!("{}/{}/{}", source.kind, source.namespace, source.name)),
            "service": Some(outcome.service).filter(|name| !name.is_empty()),
            "endpoint": outcome.endpoint.map(|(host, port)| format!("{host}:{port}")),
            "error": outcome.error,
            "user_agent": text(request.user_agent.as_ref()).map(truncate),
            "trace_id": request.span.as_ref().and_then(|span| Some(span.sampled_trace_id()?.to_string())),
        });
        // See LINES_MAX.
        let _ = self.0.try_send(format!("{line}\n"));
    }
}

/// A file that leaves its disk's reserve free.
struct LogFile(File);

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Unreserved::of(self.0.as_fd())?.check(bytes.len() as u64)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn truncate(field: &str) -> &str {
    &field[..field.floor_char_boundary(FIELD_BYTES_MAX)]
}

fn write_lines(lines: &Receiver<String>, mut output: Box<dyn Write + Send>) {
    let mut is_failing = false;
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(BATCH_LINES_MAX));
        let written = output.write_all(batch.as_bytes()).and_then(|()| output.flush());
        if let (Err(error), false) = (&written, is_failing) {
            tracing::warn!(%error, "failed to write access log; dropping entries until writes succeed");
        }
        is_failing = written.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Gateway access log
    #[test]
    fn long_fields_are_cut_between_characters() {
        assert_eq!(truncate("/short"), "/short");
        assert_eq!(truncate(&"€".repeat(FIELD_BYTES_MAX)).len(), FIELD_BYTES_MAX - 1);
    }
}
