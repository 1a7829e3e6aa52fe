//! Exports containers' output from their log files, in order and at least once.
//!
//! A file's offset advances only when the collector has accepted the lines or rejected them as invalid.

mod backlog;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use coracle_util::backoff::Backoff;
use futures::{FutureExt as _, StreamExt as _, stream};
use opentelemetry_sdk::Resource;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(crate) use self::backlog::{Backlog, Source};
use self::backlog::{Chunk, LogFile};
use crate::config::ExportConfig;
use crate::logger::LogRecord;
use crate::pipeline::{Collector, FLUSH_TIMEOUT, REQUESTS_MAX};
use crate::queue::{Batch, Queue};

/// Maximum size of the files that are retained only for export, in bytes. See [`plan::excess`].
const RETAINED_BYTES_MAX: u64 = 128 << 20;
/// How often rotated files are detected. A kubelet rotates a log at most every ten seconds.
const SCAN_PERIOD: Duration = Duration::from_secs(1);
/// How often offsets are written to disk. After a crash, the lines since then are sent again.
const SAVE_PERIOD: Duration = Duration::from_secs(60);
/// The shortest time between two polls of the files.
const DELAY_MIN: Duration = Duration::from_millis(100);
/// The longest delay between attempts while the collector is unreachable.
const RETRY_MAX: Duration = Duration::from_secs(15);

type ResourceOf = Box<dyn Fn(&Source) -> Arc<Resource> + Send + Sync>;

/// Sends a node's backlog to the collector.
pub(crate) struct Exporter {
    pub(crate) backlog: Arc<Backlog>,
    /// Holds the counters.
    pub(crate) queue: Arc<Queue<LogRecord>>,
    pub(crate) resource: ResourceOf,
    pub(crate) collector: Collector,
    pub(crate) config: ExportConfig,
}

/// The result of sending a batch. For several containers, the greatest applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Done,
    Failed,
    More,
}

impl Exporter {
    /// Exports until `shutdown`, and then briefly flushes.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let export = async {
            tokio::select! {
                () = self.export(&shutdown) => {}
                () = shutdown.cancelled().then(|()| sleep(FLUSH_TIMEOUT / 2)) => {}
            }
        };
        tokio::join!(export, self.maintain(&shutdown));
        self.blocking(Backlog::save).await;
    }

    /// Runs alongside the export, so that a stalled collector does not delay it.
    async fn maintain(&self, shutdown: &CancellationToken) {
        let mut saved_at = Instant::now();
        while shutdown.run_until_cancelled(sleep(SCAN_PERIOD)).await.is_some() {
            let lost = self.blocking(|backlog| backlog.scan(RETAINED_BYTES_MAX)).await;
            self.queue.dropped.add(lost);
            if saved_at.elapsed() >= SAVE_PERIOD {
                self.blocking(Backlog::save).await;
                saved_at = Instant::now();
            }
        }
    }

    async fn export(&self, shutdown: &CancellationToken) {
        let mut backoff = Backoff::new(SCAN_PERIOD, RETRY_MAX);
        let mut records_max = self.config.batch_records;
        loop {
            let is_last = shutdown.is_cancelled();
            let progress = self.send_round(records_max).await;
            let mut delay = self.config.delay.max(DELAY_MIN);
            if progress == Progress::Failed {
                // On a slow link, a large batch would time out forever.
                records_max = records_max.div_ceil(4);
                delay = delay.max(backoff.next_delay());
            } else {
                records_max = records_max.saturating_mul(2).min(self.config.batch_records);
                backoff.reset();
            }
            if progress != Progress::More {
                if is_last {
                    return;
                }
                shutdown.run_until_cancelled(sleep(delay)).await;
            }
        }
    }

    /// Gives each container one turn.
    async fn send_round(&self, records_max: usize) -> Progress {
        let pending = self.blocking(Backlog::pending).await;
        let turns: Vec<_> = pending.into_iter().map(|files| self.send(files, records_max).boxed()).collect();
        let results: Vec<_> = stream::iter(turns).buffer_unordered(REQUESTS_MAX).collect().await;
        results.into_iter().max().unwrap_or(Progress::Done)
    }

    /// Sends a container's oldest batch.
    async fn send(&self, files: Vec<Arc<LogFile>>, records_max: usize) -> Progress {
        let has_several = files.len() > 1;
        for file in files {
            let reader = Arc::clone(&file);
            let read = spawn_blocking(move || reader.read(records_max)).await;
            let Chunk { records, end, is_full } = match read.unwrap_or_else(|error| Err(error.into())) {
                Ok(chunk) => chunk,
                Err(error) => {
                    tracing::warn!(path = %file.source.path.display(), %error, "failed to read log for export");
                    return Progress::Failed;
                }
            };
            let count = records.len();
            if count == 0 {
                file.acknowledge(end);
                continue;
            }
            match self.collector.export(Batch::new((self.resource)(&file.source), records)).await {
                Ok(()) => self.queue.exported.add(count),
                Err(error) if plan::is_rejection(&error.to_string(), count) => self.queue.dropped.add(count),
                Err(_) => return Progress::Failed,
            }
            file.acknowledge(end);
            return if is_full || has_several { Progress::More } else { Progress::Done };
        }
        Progress::Done
    }

    async fn blocking<T: Default + Send + 'static>(&self, job: fn(&Backlog) -> T) -> T {
        let backlog = Arc::clone(&self.backlog);
        spawn_blocking(move || job(&backlog)).await.unwrap_or_default()
    }
}
