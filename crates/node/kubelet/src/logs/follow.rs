//! Streams a container log to a client, optionally following it.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use bytes::Bytes;
use coracle_util::backoff::Backoff;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncSeekExt as _, BufReader, SeekFrom};
use tokio::sync::mpsc;

use super::line::LogLine;
use super::rotation;
use super::tail::tail_offset;
use super::{LINE_BYTES_MAX, LogOptions, LogSource};

/// A bounded channel to the client, so that a slow reader slows only its own stream.
pub(super) type LogSink = mpsc::Sender<io::Result<Bytes>>;

/// Bytes buffered before a chunk is sent.
const CHUNK_BYTES: usize = 32 << 10;
/// Initial and maximum poll interval at the end of a followed log.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

/// Copies the log until EOF or, when following, until the container exits. Errors are sent to the sink; the
/// copy stops if the reader disconnects.
pub(crate) async fn copy<F: Fn() -> bool>(source: LogSource<F>, options: LogOptions, sink: LogSink) {
    // A log without valid entries sends nothing, so a disconnect would otherwise go unnoticed.
    let copied = tokio::select! {
        copied = try_copy(source, &options, &sink) => copied,
        () = sink.closed() => return,
    };
    if let Err(error) = copied {
        // Fails only if the reader has disconnected.
        let _ = sink.send(Err(error)).await;
    }
}

async fn try_copy<F: Fn() -> bool>(
    source: LogSource<F>,
    options: &LogOptions,
    sink: &LogSink,
) -> io::Result<()> {
    let Some(mut file) = open_first(&source, options).await? else { return Ok(()) };
    let end = file.metadata().await?.len();
    let start = match options.tail_lines {
        Some(lines) => tail_offset(&mut file, end, lines).await?,
        None => 0,
    };
    file.seek(SeekFrom::Start(start)).await?;
    let out = LogWriter::new(options);
    if options.follow {
        follow(&source, file, out, sink).await
    } else {
        // Without `follow`, stop at the current end of the file.
        copy_existing(file.take(end.saturating_sub(start)), out, sink).await
    }
}

/// Copies the log's current content. A final entry without a newline is included: the container may have been
/// killed while the runtime was writing it.
async fn copy_existing(
    log: impl AsyncRead + Unpin,
    mut out: LogWriter<'_>,
    sink: &LogSink,
) -> io::Result<()> {
    drain(&mut BufReader::new(log), &mut out, sink).await?;
    out.write_partial();
    out.flush(sink).await;
    Ok(())
}

/// Copies a log as it grows, until its container exits.
async fn follow<F: Fn() -> bool>(
    source: &LogSource<F>,
    file: File,
    mut out: LogWriter<'_>,
    sink: &LogSink,
) -> io::Result<()> {
    let mut reader = BufReader::new(file);
    let mut backoff = Backoff::new(POLL_INTERVAL.0, POLL_INTERVAL.1);
    loop {
        // Checked before reading, so that the container's final output is never missed.
        let running = (source.running)();
        let progressed = drain(&mut reader, &mut out, sink).await?;
        if !out.flush(sink).await || out.limit_reached() {
            return Ok(());
        }
        if let Some(next) = open_if_rotated(source, &reader).await {
            // Pick up what was written between the last read and the rotation.
            drain(&mut reader, &mut out, sink).await?;
            out.entry.clear();
            if out.options.stream.is_some() {
                check_nothing_skipped(source, &reader).await?;
            }
            reader = BufReader::new(next);
            continue;
        }
        if !running {
            return Ok(());
        }
        if progressed {
            backoff.reset();
        }
        backoff.sleep().await;
    }
}

/// Opens the log; a container that has only just started may not have one yet.
async fn open_first<F: Fn() -> bool>(
    source: &LogSource<F>,
    options: &LogOptions,
) -> io::Result<Option<File>> {
    loop {
        let running = (source.running)();
        match File::open(&source.path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !options.follow || !running {
                    return Ok(None);
                }
                tokio::time::sleep(POLL_INTERVAL.1).await;
            }
            other => return other.map(Some),
        }
    }
}

/// Copies all complete entries available. Returns whether it made progress.
async fn drain<R: AsyncRead + Unpin>(
    reader: &mut BufReader<R>,
    out: &mut LogWriter<'_>,
    sink: &LogSink,
) -> io::Result<bool> {
    let mut progressed = false;
    while !out.limit_reached() {
        let remaining = LINE_BYTES_MAX.saturating_sub(out.entry.len() as u64);
        let count = (&mut *reader).take(remaining).read_until(b'\n', &mut out.entry).await?;
        let complete = out.entry.ends_with(b"\n");
        if !complete && (count as u64) < remaining {
            // EOF for now; the rest of the entry may follow.
            return Ok(progressed);
        }
        progressed = true;
        out.write_entry();
        if out.chunk.len() >= CHUNK_BYTES && !out.flush(sink).await {
            return Ok(false);
        }
    }
    Ok(progressed)
}

/// Opens the new log file, if the one being read has been rotated.
async fn open_if_rotated<F>(source: &LogSource<F>, reader: &BufReader<File>) -> Option<File> {
    let ours = reader.get_ref().metadata().await.ok()?;
    let now = tokio::fs::metadata(&source.path).await.ok()?;
    if (ours.dev(), ours.ino()) == (now.dev(), now.ino()) {
        return None;
    }
    File::open(&source.path).await.ok()
}

/// Fails if the log has been rotated again while the reader was still busy with an earlier file.
async fn check_nothing_skipped<F>(source: &LogSource<F>, reader: &BufReader<File>) -> io::Result<()> {
    let ours = reader.get_ref().metadata().await?;
    match rotation::last_rotated(&source.path).await? {
        Some(last) if last.ino() == ours.ino() => Ok(()),
        _ => Err(io::Error::other("the log was rotated faster than the client read it")),
    }
}

/// Filters, formats and buffers entries for the reader.
struct LogWriter<'a> {
    options: &'a LogOptions,
    /// The entry being read.
    entry: Vec<u8>,
    chunk: Vec<u8>,
    remaining_bytes: u64,
    /// Remaining entries allowed by `tailLines`.
    remaining_entries: u64,
    /// The last entry was partial: the next one continues its line.
    continued: bool,
}

impl<'a> LogWriter<'a> {
    fn new(options: &'a LogOptions) -> Self {
        let tail_lines = options.tail_lines.filter(|_| !options.follow);
        Self {
            options,
            entry: Vec::new(),
            chunk: Vec::new(),
            remaining_bytes: options.limit_bytes.unwrap_or(u64::MAX),
            remaining_entries: tail_lines.unwrap_or(u64::MAX),
            continued: false,
        }
    }

    fn limit_reached(&self) -> bool {
        self.remaining_bytes == 0 || self.remaining_entries == 0
    }

    /// Appends the entry just read, unless it is filtered out.
    fn write_entry(&mut self) {
        let entry = std::mem::take(&mut self.entry);
        let text = entry.strip_suffix(b"\n").unwrap_or(&entry);
        if let Some(line) = LogLine::parse(text) {
            self.remaining_entries = self.remaining_entries.saturating_sub(1);
            self.write_line(&line);
        }
        self.entry = entry;
        self.entry.clear();
    }

    /// Appends a final entry that lacks its newline.
    fn write_partial(&mut self) {
        let entry = std::mem::take(&mut self.entry);
        if let Some(line) = LogLine::parse(&entry).filter(|_| !self.limit_reached()) {
            self.write_line(&LogLine { partial: true, ..line });
        }
    }

    fn write_line(&mut self, line: &LogLine<'_>) {
        if self.options.stream.is_some_and(|stream| stream != line.stream) {
            return;
        }
        let continued = std::mem::replace(&mut self.continued, line.partial);
        if let (Some(since), Some(at)) = (self.options.since, line.written_at())
            && at < since
        {
            return;
        }
        if self.options.timestamps && !continued {
            self.push(line.time.as_bytes());
            self.push(b" ");
        }
        self.push(line.content);
        if !line.partial {
            self.push(b"\n");
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        let count = usize::try_from(self.remaining_bytes).unwrap_or(usize::MAX).min(bytes.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        self.remaining_bytes -= count as u64;
    }

    /// Sends the buffered chunk. Returns `false` if the reader has disconnected.
    async fn flush(&mut self, sink: &LogSink) -> bool {
        if self.chunk.is_empty() {
            return true;
        }
        sink.send(Ok(Bytes::from(std::mem::take(&mut self.chunk)))).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n\
                       2026-01-01T00:00:02Z stderr P two-\n\
                       2026-01-01T00:00:02Z stderr F end\n\
                       not an entry\n\
                       2026-01-01T00:00:03Z stdout F three\n";

    async fn read(path: &Path, options: LogOptions) -> String {
        let (sink, mut chunks) = mpsc::channel(8);
        let source = LogSource { path: path.to_owned(), running: || false };
        copy(source, options, sink).await;
        let mut text = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            text.extend_from_slice(&chunk.unwrap());
        }
        String::from_utf8(text).unwrap()
    }

    #[tokio::test]
    async fn applies_log_options() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("0.log");
        std::fs::write(&path, LOG).unwrap();
        let base = LogOptions::default;
        assert_eq!(read(&path, base()).await, "one\ntwo-end\nthree\n");
        let tail = LogOptions { tail_lines: Some(1), ..base() };
        assert_eq!(read(&path, tail).await, "three\n");
        let limit = LogOptions { limit_bytes: Some(6), ..base() };
        assert_eq!(read(&path, limit).await, "one\ntw");
        let since = LogOptions { since: Some("2026-01-01T00:00:03Z".parse().unwrap()), ..base() };
        assert_eq!(read(&path, since).await, "three\n");
        let stamps = LogOptions { timestamps: true, tail_lines: Some(4), ..base() };
        assert_eq!(read(&path, stamps).await, "2026-01-01T00:00:02Z two-end\n2026-01-01T00:00:03Z three\n");
        assert_eq!(read(&temp.path().join("none"), base()).await, "");
    }

    #[tokio::test]
    async fn tail_ignores_incomplete_entry() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("0.log");
        std::fs::write(&path, format!("{LOG}2026-01-01T00:00:04Z stdout F fo")).unwrap();
        for (tail, want) in [
            (None, "one\ntwo-end\nthree\nfo"),
            (Some(0), ""),
            (Some(1), "three\n"),
            (Some(9), "one\ntwo-end\nthree\nfo"),
        ] {
            let options = LogOptions { tail_lines: tail, ..LogOptions::default() };
            assert_eq!(read(&path, options).await, want, "{tail:?}");
        }
    }

    #[tokio::test]
    async fn entries_written_after_the_request_require_follow() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("0.log");
        // Use long lines so that the copy blocks on its reader in the middle of the log.
        let long = "x".repeat(CHUNK_BYTES);
        let entry = format!("2026-01-01T00:00:01Z stdout F {long}\n");
        std::fs::write(&path, entry.repeat(8)).unwrap();
        for tail_lines in [None, Some(6)] {
            let (sink, mut chunks) = mpsc::channel(1);
            let source = LogSource { path: path.clone(), running: || true };
            let before = std::fs::read_to_string(&path).unwrap().lines().count();
            let task = tokio::spawn(copy(source, LogOptions { tail_lines, ..LogOptions::default() }, sink));
            let mut text = chunks.recv().await.unwrap().unwrap().to_vec();
            let mut file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
            writeln!(file, "2026-01-01T00:00:02Z stdout F late").unwrap();
            while let Some(chunk) = chunks.recv().await {
                text.extend_from_slice(&chunk.unwrap());
            }
            task.await.unwrap();
            let lines = String::from_utf8(text).unwrap().lines().count();
            assert_eq!(lines, tail_lines.map_or(before, |lines| lines as usize), "{tail_lines:?}");
        }
    }

    #[tokio::test]
    async fn follow_handles_appends_rotation_and_container_exit() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("0.log");
        std::fs::write(&path, "2026-01-01T00:00:01Z stdout F one\n").unwrap();
        let running = Arc::new(AtomicBool::new(true));
        let (sink, mut chunks) = mpsc::channel(8);
        let flag = Arc::clone(&running);
        let source = LogSource { path: path.clone(), running: move || flag.load(Ordering::SeqCst) };
        let options = LogOptions { follow: true, ..LogOptions::default() };
        let task = tokio::spawn(copy(source, options, sink));
        assert_eq!(chunks.recv().await.unwrap().unwrap(), "one\n");

        let mut file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        writeln!(file, "2026-01-01T00:00:02Z stdout F two").unwrap();
        assert_eq!(chunks.recv().await.unwrap().unwrap(), "two\n");

        std::fs::rename(&path, temp.path().join("0.log.1")).unwrap();
        std::fs::write(&path, "2026-01-01T00:00:03Z stdout F three\n").unwrap();
        assert_eq!(chunks.recv().await.unwrap().unwrap(), "three\n");

        running.store(false, Ordering::SeqCst);
        assert!(chunks.recv().await.is_none());
        task.await.unwrap();
    }

    // Threat model: Deep directories
    #[tokio::test]
    async fn huge_sparse_log_is_not_read_to_its_end() {
        let log = tempfile::NamedTempFile::new().unwrap();
        log.as_file().set_len(1 << 40).unwrap();
        let requests = async {
            let tail = LogOptions { tail_lines: Some(1), ..LogOptions::default() };
            assert_eq!(read(log.path(), tail).await, "");
            let (disconnected, _) = mpsc::channel(1);
            let source = LogSource { path: log.path().to_owned(), running: || false };
            copy(source, LogOptions::default(), disconnected).await;
        };
        tokio::time::timeout(Duration::from_secs(60), requests).await.unwrap();
    }
}
