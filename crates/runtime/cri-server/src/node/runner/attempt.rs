//! One attempt: its signals, and its events, which any number of followers read from the beginning.
//!
//! Events are stored as length-delimited messages in a spool, so no follower delays the run. The last event stays in
//! memory, and is therefore delivered even if the disk is full.

use std::future::pending;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use coracle_cri::runs::CHUNK_BYTES_MAX;
use coracle_cri::runs::v1::Event;
use coracle_cri::runs::v1::event::Kind;
use coracle_util::spool::Spool;
use coracle_wasi::process::Signals;
use futures::stream::{self, BoxStream};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::plan::Stop;

/// How long an attempt that no Run records outlives its caller.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(60);
/// The most bytes that a follower reads at a time. Any event fits.
const READ_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX;

/// The events of an attempt, as one caller receives them.
pub(crate) type EventStream = BoxStream<'static, io::Result<Event>>;

pub(super) struct Attempt {
    pub(super) sequence: u64,
    /// Those of its container.
    pub(super) signals: Signals,
    /// The first reason to stop it.
    stop: OnceLock<Stop>,
    spool: Spool,
    /// The last event, once there is one. Receivers are also notified of all others.
    last: watch::Sender<Option<Kind>>,
    /// Canceled when the call that started it has ended.
    call_ended: CancellationToken,
    is_followed: AtomicBool,
    /// Whether a caller has got the last event.
    is_delivered: AtomicBool,
}

/// The position of one caller in the events.
struct Follower {
    attempt: Arc<Attempt>,
    last: watch::Receiver<Option<Kind>>,
    /// Where the next event begins in the spool.
    offset: u64,
    /// What has been read from there on.
    buffer: Bytes,
    /// Where it stops, if it reads only the events so far.
    end: Option<u64>,
    has_ended: bool,
    _call: Option<DropGuard>,
}

/// A stream that consists of one event.
pub(super) fn only(kind: Kind) -> EventStream {
    Box::pin(stream::iter([Ok(Event { kind: Some(kind) })]))
}

impl Attempt {
    /// Also returns the events for the call that has started it.
    pub(super) fn new(sequence: u64, spool_dir: &Arc<Path>) -> (Arc<Self>, EventStream) {
        let attempt = Arc::new(Self {
            sequence,
            signals: Signals::default(),
            stop: OnceLock::new(),
            spool: Spool::new(Arc::clone(spool_dir)),
            last: watch::Sender::new(None),
            call_ended: CancellationToken::new(),
            is_followed: AtomicBool::new(false),
            is_delivered: AtomicBool::new(false),
        });
        let events = attempt.events(Some(attempt.call_ended.clone().drop_guard()), None);
        (attempt, events)
    }

    /// Returns the events for another call.
    pub(super) fn follow(self: &Arc<Self>) -> EventStream {
        self.is_followed.store(true, Ordering::Relaxed);
        self.events(None, None)
    }

    /// Returns the events so far, without the last.
    pub(super) fn read(self: &Arc<Self>) -> EventStream {
        self.events(None, Some(self.spool.len()))
    }

    pub(super) fn is_delivered(&self) -> bool {
        self.is_delivered.load(Ordering::Relaxed)
    }

    /// Asks the program to stop, and kills it after `grace`.
    pub(super) fn cancel(self: Arc<Self>, grace: Duration) {
        if grace.is_zero() {
            return self.kill(Stop::Canceled);
        }
        self.terminate(Stop::Canceled);

        let mut last = self.last.subscribe();
        tokio::spawn(async move {
            let is_late = timeout(grace, last.wait_for(Option::is_some)).await.is_err();
            if is_late {
                self.kill(Stop::Canceled);
            }
        });
    }

    pub(super) fn kill(&self, stop: Stop) {
        self.stop.get_or_init(|| stop);
        self.signals.kill.cancel();
    }

    /// Why the attempt has been asked to stop, if it has.
    pub(super) fn stop(&self) -> Option<Stop> {
        self.stop.get().copied()
    }

    /// Passes on the signals of the `runner`, and kills an unrecorded attempt that is abandoned. Never returns.
    pub(super) async fn supervise<T>(&self, runner: &Signals, is_unrecorded: bool) -> T {
        let terminate = async {
            runner.terminate.cancelled().await;
            self.terminate(Stop::RunnerStopped);
        };
        let kill = async {
            runner.kill.cancelled().await;
            self.kill(Stop::RunnerStopped);
        };
        let abandon = async {
            if is_unrecorded {
                self.call_ended.cancelled().await;
                sleep(ABANDONED_TIMEOUT).await;
                if !self.is_followed.load(Ordering::Relaxed) {
                    self.kill(Stop::Abandoned);
                }
            }
        };
        tokio::join!(terminate, kill, abandon);
        pending().await
    }

    /// Stores an event that is not the last.
    ///
    /// # Errors
    /// If the disk is full, or has only its reserve left.
    pub(super) async fn append(&self, kind: Kind) -> io::Result<()> {
        let record = Event { kind: Some(kind) }.encode_length_delimited_to_vec();
        self.spool.append(record.into()).await?;
        self.last.send_modify(|_| {});
        Ok(())
    }

    /// Ends the events.
    pub(super) fn finish(&self, last: Kind) {
        self.last.send_replace(Some(last));
    }

    fn terminate(&self, stop: Stop) {
        self.stop.get_or_init(|| stop);
        self.signals.terminate.cancel();
    }

    fn events(self: &Arc<Self>, call: Option<DropGuard>, end: Option<u64>) -> EventStream {
        let follower = Follower {
            attempt: Arc::clone(self),
            last: self.last.subscribe(),
            offset: 0,
            buffer: Bytes::new(),
            end,
            has_ended: false,
            _call: call,
        };
        Box::pin(stream::try_unfold(follower, Follower::advance))
    }
}

impl Follower {
    async fn advance(mut self) -> io::Result<Option<(Event, Self)>> {
        while !self.has_ended && self.end.is_none_or(|end| self.offset < end) {
            if let Some(event) = self.take_buffered() {
                return Ok(Some((event, self)));
            }

            // Read before the length of the spool, which no longer changes once this is set.
            let last = self.last.borrow_and_update().clone();
            if self.offset < self.attempt.spool.len() {
                self.buffer = self.attempt.spool.read_at(self.offset, READ_BYTES_MAX).await?;
                let event =
                    self.take_buffered().ok_or_else(|| io::Error::other("a stored event is corrupt"))?;
                return Ok(Some((event, self)));
            }
            if last.is_some() {
                self.has_ended = true;
                self.attempt.is_delivered.store(true, Ordering::Relaxed);
                return Ok(Some((Event { kind: last }, self)));
            }
            self.last.changed().await.map_err(io::Error::other)?;
        }
        Ok(None)
    }

    /// Returns `None` unless the buffer begins with a complete event.
    fn take_buffered(&mut self) -> Option<Event> {
        if self.buffer.is_empty() {
            return None;
        }
        let mut rest = self.buffer.clone();
        let event = Event::decode_length_delimited(&mut rest).ok()?;
        self.offset += (self.buffer.len() - rest.len()) as u64;
        self.buffer = rest;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use coracle_cri::runs::v1::Exit;
    use futures::TryStreamExt as _;

    use super::*;

    #[tokio::test]
    async fn followers_get_the_stored_events_and_the_exit_when_the_disk_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (attempt, first) = Attempt::new(1, &Arc::from(file.path()));
        let mut expected = Vec::new();
        for byte in 0..10 {
            let kind = Kind::Stdout(vec![byte; CHUNK_BYTES_MAX].into());
            if attempt.append(kind.clone()).await.is_ok() {
                expected.push(Event { kind: Some(kind) });
            }
        }
        assert_eq!(expected.len(), 3);
        assert!(attempt.read().try_collect::<Vec<Event>>().await.unwrap() == expected);
        assert!(!attempt.is_delivered());
        attempt.finish(Kind::Exit(Exit::default()));
        expected.push(Event { kind: Some(Kind::Exit(Exit::default())) });

        for events in [first, attempt.follow()] {
            assert!(events.try_collect::<Vec<Event>>().await.unwrap() == expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unrecorded_attempt_is_killed_unless_it_is_followed() {
        for (is_followed, expected) in [(false, Some(Stop::Abandoned)), (true, None)] {
            let (attempt, events) = Attempt::new(1, &Arc::from(Path::new("unused")));
            drop(events);
            if is_followed {
                drop(attempt.follow());
            }
            let runner = Signals::default();
            timeout(2 * ABANDONED_TIMEOUT, attempt.supervise::<()>(&runner, true)).await.unwrap_err();
            assert_eq!(attempt.stop(), expected);
        }
    }
}
