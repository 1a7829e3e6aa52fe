//! Passes a container's records from its worker process to the node, which exports them.
//!
//! The worker samples and propagates, and sends finished records on one channel per container. They have no resource:
//! the node passes them to its own tracer and logger for the container, so identity and queue shares are the same as
//! for a guest in the node's process.

mod limits;
mod sink;
#[cfg(test)]
mod tests;
mod wire;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use coracle_util::ipc::{Channel, is_violation, violation};
use futures::future::BoxFuture;
use opentelemetry_sdk::trace::SpanProcessor as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub(crate) use self::sink::Sink;
pub(crate) use self::wire::Relayed;
use crate::config::TraceSettings;
use crate::{ContainerTelemetry, Logger, Tracer};

/// Maximum encoded bytes that wait in a worker for one container and signal. Further records are dropped. The largest
/// record of a guest takes about 330 KiB. A hostile one briefly takes about 25 times its size in the node.
const BACKLOG_BYTES_MAX: usize = 512 << 10;
/// Maximum size of a message, in bytes: the backlogs of spans and logs, with their lengths and counts.
const MESSAGE_BYTES_MAX: usize = 2 * (BACKLOG_BYTES_MAX + 16);

/// The node's side of a container's telemetry, and what its worker needs for [`ContainerTelemetry::remote`].
pub struct Relay {
    /// The settings for the worker.
    pub settings: RelaySettings,
    /// The worker's end of the channel. The node must close its copy, or `serve` never ends.
    pub socket: OwnedFd,
    /// Queues the worker's records until it closes the channel. Fails only with a [violation]. Dropping it loses only
    /// what has not been received yet.
    pub serve: BoxFuture<'static, io::Result<()>>,
}

/// Which signals a worker records, and how. Contains no endpoint or credentials.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RelaySettings {
    traces: Option<TraceSettings>,
    has_logs: bool,
}

impl ContainerTelemetry {
    /// Prepares the node to receive the container's records from a worker. Returns `None` if nothing is exported.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn relay(self) -> io::Result<Option<Relay>> {
        let traces = self.tracer.as_ref().map(|tracer| tracer.settings);
        let has_logs = self.logger.is_some();
        if traces.is_none() && !has_logs {
            return Ok(None);
        }
        let (channel, socket) = Channel::pair()?;
        let settings = RelaySettings { traces, has_logs };
        Ok(Some(Relay { settings, socket, serve: Box::pin(self.receive(channel)) }))
    }

    /// Creates a container's tracer and logger in a worker. When their last clone and the last span are dropped, a
    /// task sends the remaining records and closes the channel.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    #[must_use]
    pub fn remote(settings: RelaySettings, channel: Channel) -> Self {
        let (changed, changes) = mpsc::channel(1);
        let spans = Outbox { backlog: Arc::default(), changed: changed.clone() };
        let logs = Outbox { backlog: Arc::default(), changed };
        tokio::spawn(send([Arc::clone(&spans.backlog), Arc::clone(&logs.backlog)], changes, channel));
        Self {
            tracer: settings.traces.map(|traces| Tracer::new(traces, Sink::Worker(spans))),
            logger: settings.has_logs.then_some(Logger { sink: Sink::Worker(logs) }),
        }
    }

    async fn receive(self, channel: Channel) -> io::Result<()> {
        loop {
            let [spans, logs] = match channel.receive::<[Backlog; 2]>(MESSAGE_BYTES_MAX).await {
                Ok((message, _)) => message,
                Err(error) if is_violation(&error) => return Err(error),
                Err(_) => return Ok(()),
            };
            if let Some(Tracer { sink: sink @ Sink::Node(_, queue), .. }) = &self.tracer {
                queue.dropped.add(spans.deliver(limits::span_fits, |span| sink.on_end(span))?);
            }
            if let Some(logger @ Logger { sink: Sink::Node(_, queue) }) = &self.logger {
                queue.dropped.add(logs.deliver(limits::log_fits, |record| logger.emit(record))?);
            }
            // A message can hold thousands of records, but counts as one operation in Tokio's budget.
            tokio::task::yield_now().await;
        }
    }
}

/// Sends until every [`Outbox`] is dropped or the node closes the channel.
async fn send(backlogs: [Arc<Mutex<Backlog>>; 2], mut changes: mpsc::Receiver<()>, channel: Channel) {
    while changes.recv().await.is_some() {
        let message = backlogs.each_ref().map(|backlog| std::mem::take(&mut *backlog.lock()));
        if channel.send(&message, &[]).await.is_err() {
            break;
        }
    }
}

/// A worker's queue for one container and signal.
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    backlog: Arc<Mutex<Backlog>>,
    changed: mpsc::Sender<()>,
}

impl Outbox {
    /// Adds a record, or drops and counts it.
    pub(crate) fn push(&self, record: &impl Serialize) {
        let encoded = postcard::to_vec(record);
        let mut backlog = self.backlog.lock();
        match encoded {
            Ok(bytes) if backlog.records.len() + bytes.len() <= BACKLOG_BYTES_MAX => {
                backlog.records.extend(bytes)
            }
            _ => backlog.dropped = backlog.dropped.saturating_add(1),
        }
        drop(backlog);
        // Fails if a notification is already pending, or the node has closed the channel.
        let _ = self.changed.try_send(());
    }
}

/// What was recorded for one signal since the previous message.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Backlog {
    /// Concatenated encodings, so that the node decodes one record at a time.
    #[serde(with = "serde_bytes")]
    records: Vec<u8>,
    dropped: u32,
}

impl Backlog {
    /// Passes the records that fit to `accept`, and returns how many were dropped, here or in the worker.
    fn deliver<R: Relayed>(self, fits: fn(&R) -> bool, accept: impl Fn(R)) -> io::Result<usize> {
        if self.records.len() > BACKLOG_BYTES_MAX {
            return Err(violation(format!("telemetry records exceed {BACKLOG_BYTES_MAX} bytes")));
        }
        let mut remaining = self.records.as_slice();
        let mut dropped = self.dropped;
        while !remaining.is_empty() {
            let (wire, rest) = postcard::take_from_bytes::<R::Wire>(remaining)
                .map_err(|error| violation(format!("malformed telemetry record: {error}")))?;
            remaining = rest;
            let record = R::from_wire(wire);
            if fits(&record) {
                accept(record);
            } else {
                dropped = dropped.saturating_add(1);
            }
        }
        Ok(dropped as usize)
    }
}
