//! The log's writer thread. It group-commits everything that was queued during its previous commit, with one
//! fsync.
//!
//! The queue is unbounded, because the store limits in-flight writes (see `embedded::call`). While
//! the disk is full or failing, the commit is retried and nothing is acknowledged. Any other error makes the
//! log read-only, since it must not have gaps: later jobs fail with the same message.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use openraft::storage::IOFlushed;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::{Entry, LogId, TypeConfig, Vote, log::entry_bytes, wal::Wal};
use crate::{
    datadir::LOG_FILE,
    disk_health::{DiskFile, DiskHealth},
    fault::Fault,
};

/// Approximate size limit of one commit, which bounds the space it needs.
const COMMIT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Minimum time between attempts to shrink the file, so that a sustained load does not keep resizing it.
const SHRINK_INTERVAL: Duration = Duration::from_secs(60);

/// A change of the log.
pub(super) enum Job {
    Append(Vec<Entry>, IOFlushed<TypeConfig>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    /// Removes the entries from this index on.
    Truncate(u64, oneshot::Sender<io::Result<()>>),
    /// Removes the entries up to this one. Not awaited: entries that reappear after a crash are harmless.
    Purge(LogId),
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Newest commit index; written along with the next commit, as a hint.
    committed: Option<LogId>,
    close: bool,
}

pub(super) struct WriterInbox {
    queue: Mutex<Queue>,
    wake: Condvar,
}

/// Runs jobs on the writer thread or inline.
pub(super) enum Writer {
    /// Joined by [`Writer::close`].
    Thread { shared: Arc<WriterInbox>, thread: Mutex<Option<thread::JoinHandle<()>>> },
    /// Each job is done when [`Writer::push`] returns, unless the disk is currently failing.
    Inline(Mutex<Option<Box<Inline>>>),
}

/// A writer on the calling thread, which must not block on retries.
pub(super) struct Inline {
    committer: Committer,
    /// Jobs whose write failed, and those queued behind them.
    pending: VecDeque<Job>,
}

/// Writes batches of jobs to the file.
pub(super) struct Committer {
    wal: Wal,
    /// Index after the last entry in the file.
    durable: Arc<AtomicU64>,
    failed: Option<String>,
    /// Records disk errors.
    disk_health: DiskHealth,
}

impl Writer {
    pub(super) fn new(
        wal: Wal,
        inline: bool,
        durable: Arc<AtomicU64>,
        disk_health: DiskHealth,
    ) -> io::Result<Self> {
        let mut committer = Committer { wal, durable, failed: None, disk_health };
        if inline {
            return Ok(Self::Inline(Mutex::new(Some(Box::new(Inline {
                committer,
                pending: VecDeque::new(),
            })))));
        }

        let disk_health = committer.disk_health.clone();
        committer.wal.backend().enable_retries(disk_health.clone(), DiskFile::Log);
        let shared = Arc::new(WriterInbox { queue: Mutex::default(), wake: Condvar::new() });
        let queue = shared.clone();
        let thread = thread::Builder::new().name("store-log".into()).spawn(move || {
            let mut last_shrink = Instant::now();
            while let Some((jobs, committed)) = queue.next_batch() {
                disk_health.monitor_commit(|| committer.commit(jobs, committed));

                // The batch has been acknowledged by now, so it does not wait for this maintenance.
                committer.wal.preallocate();
                if last_shrink.elapsed() >= SHRINK_INTERVAL && committer.failed.is_none() {
                    last_shrink = Instant::now();
                    let shrunk = committer.wal.shrink();
                    committer.finish(VecDeque::new(), shrunk);
                }
            }
            committer.wal.close();
        })?;
        Ok(Self::Thread { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Queues a job. Jobs take effect in the order in which they are pushed.
    pub(super) fn push(&self, job: Job) {
        match self {
            Self::Thread { shared, .. } => {
                let mut queue = shared.queue.lock();
                if queue.close {
                    return job.finish(Err(io::Error::other("the Raft log is closed")));
                }
                queue.jobs.push_back(job);
                drop(queue);
                shared.wake.notify_one();
            }
            Self::Inline(inline) => match &mut *inline.lock() {
                Some(inline) => inline.push(job),
                None => job.finish(Err(io::Error::other("the Raft log is closed"))),
            },
        }
    }

    /// Retries failed jobs in inline mode.
    pub(super) fn retry(&self) {
        if let Self::Inline(inline) = self
            && let Some(inline) = &mut *inline.lock()
        {
            inline.run();
        }
    }

    /// Records the commit index, to be written with the next commit.
    pub(super) fn set_committed(&self, committed: Option<LogId>) {
        if let Self::Thread { shared, .. } = self {
            shared.queue.lock().committed = committed;
        }
    }

    /// Finishes the queued jobs, stops the thread and closes the file.
    pub(super) fn close(&self) {
        match self {
            Self::Thread { shared, thread } => {
                shared.queue.lock().close = true;
                shared.wake.notify_one();
                if let Some(thread) = thread.lock().take()
                    && thread.join().is_err()
                {
                    tracing::error!("Raft log writer panicked");
                }
            }
            Self::Inline(inline) => {
                if let Some(mut inline) = inline.lock().take() {
                    inline.run();
                    inline.committer.wal.close();
                    for job in inline.pending {
                        job.finish(Err(io::Error::other("the Raft log is closed")));
                    }
                }
            }
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close();
    }
}

impl WriterInbox {
    /// Waits for jobs and takes as many as fit into one commit. Returns `None` once closed and drained.
    fn next_batch(&self) -> Option<(VecDeque<Job>, Option<LogId>)> {
        let mut queue = self.queue.lock();
        loop {
            if !queue.jobs.is_empty() {
                // On busy CPUs, yielding lets other writers enqueue first and share this sync. On idle ones
                // it returns at once.
                MutexGuard::unlocked(&mut queue, thread::yield_now);

                // The limit is checked before a job is counted, so even an oversized job is taken.
                let mut bytes = 0;
                let taken = queue.jobs.iter().take_while(|job| {
                    let has_room = bytes < COMMIT_BYTES_MAX;
                    bytes += job.bytes();
                    has_room
                });
                let taken = taken.count();
                let left = queue.jobs.split_off(taken);
                return Some((std::mem::replace(&mut queue.jobs, left), queue.committed.take()));
            }

            if queue.close {
                return None;
            }
            self.wake.wait(&mut queue);
        }
    }
}

impl Inline {
    fn push(&mut self, job: Job) {
        let is_stalled = !self.pending.is_empty();
        self.pending.push_back(job);
        if !is_stalled {
            self.run();
        }
    }

    /// Tries to write all pending jobs in one commit.
    fn run(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let disk_health = self.committer.disk_health.clone();
        let committer = &mut self.committer;
        let pending = &self.pending;
        let done = match &committer.failed {
            Some(_) => Ok(()),
            None => disk_health.try_once(DiskFile::Log, || committer.write(pending, None), || Ok(())),
        };
        match done {
            // The disk may recover, so the jobs stay pending for `Writer::retry`.
            Err(_) if disk_health.has_error(DiskFile::Log) => {}
            done => self.committer.finish(std::mem::take(&mut self.pending), done),
        }
    }
}

impl Committer {
    fn commit(&mut self, jobs: VecDeque<Job>, committed: Option<LogId>) {
        let done = if self.failed.is_none() { self.write(&jobs, committed) } else { Ok(()) };
        self.finish(jobs, done);
    }

    /// Completes the jobs. After one failure, all later jobs fail too.
    fn finish(&mut self, jobs: VecDeque<Job>, done: Result<(), Fault>) {
        if let Err(fault) = done {
            tracing::error!(%fault, "failed to write Raft log; stopping the datastore");
            self.failed = Some(format!("{LOG_FILE}: {fault}"));
        }
        for job in jobs {
            job.finish(match &self.failed {
                None => Ok(()),
                Some(reason) => Err(io::Error::other(reason.clone())),
            });
        }
    }

    /// Writes jobs in one commit. Idempotent.
    fn write(&mut self, jobs: &VecDeque<Job>, committed: Option<LogId>) -> Result<(), Fault> {
        let mut batch = self.wal.batch();
        for job in jobs {
            match job {
                Job::Append(entries, _) => entries.iter().for_each(|entry| batch.append_entry(entry)),
                Job::Vote(vote, _) => batch.save_vote(vote),
                Job::Truncate(from, _) => batch.truncate(*from),
                Job::Purge(upto) => batch.purge(upto),
            }
        }
        if let Some(committed) = &committed {
            batch.save_committed(committed);
        }

        let started_at = Instant::now();
        batch.commit()?;
        self.disk_health.metrics().log_commit.with([]).observe(started_at.elapsed());

        // The log evicts entries from its cache based on `durable`, so it advances only after the sync.
        for job in jobs {
            match job {
                Job::Append(batch, _) => {
                    if let Some(last) = batch.last() {
                        self.durable.store(last.log_id.index + 1, Ordering::Release);
                    }
                }
                Job::Truncate(from, _) => self.durable.store(*from, Ordering::Release),
                Job::Vote(..) | Job::Purge(_) => {}
            }
        }
        Ok(())
    }
}

impl Job {
    /// Approximate size in the file.
    fn bytes(&self) -> usize {
        match self {
            Self::Append(entries, _) => entries.iter().map(entry_bytes).sum(),
            Self::Vote(..) | Self::Truncate(..) | Self::Purge(_) => 0,
        }
    }

    fn finish(self, result: io::Result<()>) {
        match self {
            Self::Append(_, done) => done.io_completed(result),
            // The caller may have been dropped.
            Self::Vote(_, done) | Self::Truncate(_, done) => drop(done.send(result)),
            Self::Purge(_) => {}
        }
    }
}
