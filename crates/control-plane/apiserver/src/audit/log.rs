//! The audit log backend: one event per line, in a file rotated by size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;

/// Capacity of the event queue. When it is full, requests wait rather than go unrecorded.
const QUEUE_MAX: usize = 10_000;

/// The audit log's location and retention.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The file; `-` is the standard output.
    pub path: PathBuf,
    /// The size at which the file is rotated.
    pub max_bytes: u64,
    /// Number of rotated files to retain; 0 retains all.
    pub max_backups: usize,
    /// How long to retain rotated files; zero means forever.
    pub max_age: Duration,
}

/// Opens the log and spawns its writer thread, which exits when all senders are dropped.
///
/// # Errors
/// When the file cannot be opened.
pub(super) fn open(config: LogConfig) -> io::Result<mpsc::Sender<Vec<u8>>> {
    let mut log = Log { file: None, size: 0, config };
    log.open_file()?;
    let (sender, mut lines) = mpsc::channel::<Vec<u8>>(QUEUE_MAX);
    std::thread::Builder::new().name("audit-log".to_owned()).spawn(move || {
        while let Some(line) = lines.blocking_recv() {
            if let Err(error) = log.write(&line) {
                tracing::error!(%error, path = %log.config.path.display(), "failed to write audit event");
            }
        }
    })?;
    Ok(sender)
}

struct Log {
    config: LogConfig,
    /// `None` for the standard output.
    file: Option<File>,
    size: u64,
}

impl Log {
    fn open_file(&mut self) -> io::Result<()> {
        if self.config.path.as_os_str() == "-" {
            return Ok(());
        }
        if let Some(parent) = self.config.path.parent() {
            fs::create_dir_all(parent)?;
        }
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.config.path)?;
        self.size = file.metadata()?.len();
        self.file = Some(file);
        Ok(())
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.file.is_none() {
            let mut out = io::stdout().lock();
            return out.write_all(line).and_then(|()| out.flush());
        }
        if self.size > 0 && self.size + line.len() as u64 > self.config.max_bytes {
            fs::rename(&self.config.path, self.backup_path())?;
            self.open_file()?;
            self.prune_backups()?;
        }
        if let Some(file) = &mut self.file {
            file.write_all(line)?;
            self.size += line.len() as u64;
        }
        Ok(())
    }

    /// `audit.log` becomes `audit-<time>.log`.
    fn backup_path(&self) -> PathBuf {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H-%M-%S%.6f");
        let (stem, extension) = stem_and_extension(&self.config.path);
        self.config.path.with_file_name(format!("{stem}-{now}{extension}"))
    }

    fn prune_backups(&self) -> io::Result<()> {
        let (stem, extension) = stem_and_extension(&self.config.path);
        let prefix = format!("{stem}-");
        let directory =
            self.config.path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut old = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(&prefix) && name.ends_with(&extension) {
                old.push((entry.metadata()?.modified()?, entry.path()));
            }
        }
        old.sort_by(|a, b| b.cmp(a));
        let now = SystemTime::now();
        let config = &self.config;
        for (rank, (written, path)) in old.into_iter().enumerate() {
            let age = now.duration_since(written).unwrap_or_default();
            let is_excess = config.max_backups > 0 && rank >= config.max_backups;
            if is_excess || (!config.max_age.is_zero() && age > config.max_age) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// The name of a file before its extension, and the extension with its dot.
fn stem_and_extension(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    (stem, path.extension().map(|end| format!(".{}", end.to_string_lossy())).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotates_full_log_and_limits_backups() {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig {
            path: dir.path().join("audit.log"),
            max_bytes: 10,
            max_backups: 2,
            max_age: Duration::ZERO,
        };
        let mut log = Log { config: config.clone(), file: None, size: 0 };
        log.open_file().unwrap();
        for _ in 0..6 {
            log.write(b"12345678\n").unwrap();
        }
        let files = fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, 3);
        assert_eq!(fs::read(&config.path).unwrap(), b"12345678\n");
    }
}
