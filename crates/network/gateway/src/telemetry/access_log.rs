//! The access log: one JSON line per request, written by a dedicated thread. Query strings are omitted, since
//! they can carry tokens.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, SyncSender};

use serde_json::json;

use super::{RequestOutcome, RequestSummary, text};

/// Maximum queued lines; further ones are dropped rather than delay requests.
const LINES_MAX: usize = 8192;
/// Maximum queued lines added to one write.
const BATCH_LINES_MAX: usize = 256;

/// A handle to the writer thread.
#[derive(Debug)]
pub(crate) struct AccessLog(SyncSender<String>);

impl AccessLog {
    /// Appends to a file, or with `-` to the standard output.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let output: Box<dyn Write + Send> = if path == Path::new("-") {
            Box::new(io::stdout())
        } else {
            Box::new(OpenOptions::new().create(true).append(true).mode(0o600).open(path)?)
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
            "method": request.method.as_str(),
            "host": text(request.host.as_ref()),
            "path": request.uri.path(),
            "protocol": format!("{:?}", request.version),
            "status": outcome.status,
            "duration_ms": outcome.duration.as_micros() as f64 / 1000.0,
            "bytes_received": outcome.bytes_received,
            "bytes_sent": outcome.bytes_sent,
            "route": outcome.source.map(|source| format!("{}/{}/{}", source.kind, source.namespace, source.name)),
            "service": Some(outcome.service).filter(|name| !name.is_empty()),
            "endpoint": outcome.endpoint.map(|(host, port)| format!("{host}:{port}")),
            "error": outcome.error,
            "user_agent": text(request.user_agent.as_ref()),
            "trace_id": request.span.as_ref().and_then(|span| Some(span.sampled_trace_id()?.to_string())),
        });
        // See LINES_MAX.
        let _ = self.0.try_send(format!("{line}\n"));
    }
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
