//! Sends the batches of a queue to the collector with the exporters of `opentelemetry-otlp`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coracle_util::tasks::BoxError;
use futures::{StreamExt as _, stream};
use opentelemetry_otlp::{
    LogExporter, Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _, WithTonicConfig as _,
};
use opentelemetry_sdk::logs::{LogBatch, LogExporter as _};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio_util::sync::CancellationToken;

use crate::config::ExportConfig;
use crate::logger::{self, LogRecord};
use crate::queue::{Batch, Queue};
use crate::transport::{Dialer, Transport};

/// Export requests at a time for each signal. Each carries the records of one resource.
pub(crate) const REQUESTS_MAX: usize = 8;
/// How long the remaining records may take at shutdown. The whole process has four seconds.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A record of one of OpenTelemetry's signals.
pub(crate) trait Signal: Sized + Send + 'static {
    /// The value of the `signal` label.
    const NAME: &'static str;

    /// Sends one request, with retries.
    fn export(batch: Batch<Self>, collector: &Collector)
    -> impl Future<Output = Result<(), BoxError>> + Send;
}

/// The destination of one signal.
pub(crate) struct Collector {
    config: ExportConfig,
    transport: Transport,
    is_failing: AtomicBool,
}

/// Exports records until `shutdown`, and then those that remain.
pub(crate) async fn run<R: Signal>(
    queue: Arc<Queue<R>>,
    config: ExportConfig,
    dialer: Dialer,
    shutdown: CancellationToken,
) {
    let collector = Collector::new(config, dialer);
    let export = async {
        while shutdown.run_until_cancelled(queue.wait_until_due(collector.config.delay)).await.is_some() {
            collector.drain(&queue).await;
        }
        collector.drain(&queue).await;
    };
    let deadline = async {
        shutdown.cancelled().await;
        tokio::time::sleep(FLUSH_TIMEOUT).await;
    };
    tokio::select! {
        () = export => {}
        () = deadline => tracing::warn!("timed out exporting the remaining {}", R::NAME),
    }
}

impl Collector {
    pub(crate) fn new(config: ExportConfig, dialer: Dialer) -> Self {
        Self { transport: Transport::new(&config, dialer), config, is_failing: AtomicBool::new(false) }
    }

    async fn drain<R: Signal>(&self, queue: &Queue<R>) {
        stream::iter(queue.take()).for_each_concurrent(REQUESTS_MAX, |batch| self.send(batch, queue)).await;
    }

    async fn send<R: Signal>(&self, batch: Batch<R>, queue: &Queue<R>) {
        let count = batch.records.len();
        match self.export(batch).await {
            Ok(()) => queue.exported.add(count),
            Err(_) => queue.dropped.add(count),
        }
    }

    /// Sends a batch within the timeout. Logs the first of consecutive failures.
    pub(crate) async fn export<R: Signal>(&self, batch: Batch<R>) -> Result<(), BoxError> {
        let result = tokio::time::timeout(self.config.timeout, R::export(batch, self)).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let (Err(error), false) = (&result, self.is_failing.swap(result.is_err(), Ordering::Relaxed)) {
            tracing::warn!(%error, host = self.config.url.host(), "failed to export {}", R::NAME);
        }
        result
    }
}

/// Builds an exporter on the collector's connections. An exporter has one resource, so each batch needs a new one.
macro_rules! exporter {
    ($type:ty, $collector:expr) => {{
        let builder = <$type>::builder();
        let ExportConfig { url, timeout, .. } = &$collector.config;
        match &$collector.transport {
            Transport::Grpc(channel) => {
                builder.with_tonic().with_channel(channel.clone()).with_timeout(*timeout).build()
            }
            Transport::Http(client) => {
                let builder = builder.with_http().with_shared_http_client(Arc::clone(client));
                builder
                    .with_protocol(Protocol::HttpBinary)
                    .with_endpoint(url.to_string())
                    .with_timeout(*timeout)
                    .build()
            }
        }
    }};
}

impl Signal for SpanData {
    const NAME: &'static str = "spans";

    async fn export(batch: Batch<Self>, collector: &Collector) -> Result<(), BoxError> {
        let mut exporter = exporter!(SpanExporter, collector)?;
        exporter.set_resource(&batch.resource);
        Ok(exporter.export(batch.records).await?)
    }
}

impl Signal for LogRecord {
    const NAME: &'static str = "logs";

    async fn export(batch: Batch<Self>, collector: &Collector) -> Result<(), BoxError> {
        let mut exporter = exporter!(LogExporter, collector)?;
        exporter.set_resource(&batch.resource);
        let records = logger::to_sdk_records(batch.records);
        let borrowed: Vec<_> = records.iter().map(|(record, scope)| (record, scope)).collect();
        Ok(exporter.export(LogBatch::new(&borrowed)).await?)
    }
}
