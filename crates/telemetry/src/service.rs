//! A node's export task, and the handle from which its components get tracers and loggers.

use std::convert::Infallible;
use std::sync::Arc;

use coracle_metrics::{Component, Registration, Registry};
use futures::future::{BoxFuture, OptionFuture};
use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::SpanData;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ExportConfig, TraceConfig};
use crate::logger::{LogRecord, Logger};
use crate::pipeline::{self, Signal as _};
use crate::queue::{Queue, QueueMetrics};
use crate::relay::Sink;
use crate::tracer::{Tracer, truncated};
use crate::transport::Dialer;

/// Exports the spans and log records of one node.
#[derive(Debug)]
pub struct Service {
    telemetry: Telemetry,
    _metrics: Option<Registration>,
}

/// A handle to a node's [`Service`]. Cheap to clone. The default exports nothing.
#[derive(Debug, Clone, Default)]
pub struct Telemetry(Option<Arc<Node>>);

#[derive(Debug)]
struct Node {
    name: String,
    /// The attributes that the administrator has set.
    attributes: Vec<KeyValue>,
    traces: Option<(TraceConfig, Arc<Queue<SpanData>>)>,
    logs: Option<(ExportConfig, Arc<Queue<LogRecord>>)>,
}

/// The container that records come from.
#[derive(Debug, Clone, Copy)]
pub struct ContainerIdentity<'a> {
    /// The name of the application.
    pub service: &'a str,
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The pod's name.
    pub pod: &'a str,
    /// The pod's UID.
    pub pod_uid: &'a str,
    /// The container's name.
    pub container: &'a str,
    /// How often the container has been restarted.
    pub restart_count: u32,
}

/// The signals that are exported for one container.
#[derive(Debug, Clone, Default)]
pub struct ContainerTelemetry {
    /// Set if traces are exported.
    pub tracer: Option<Tracer>,
    /// Set if logs are exported.
    pub logger: Option<Logger>,
}

impl Service {
    /// Creates the queues of a node, and registers their metrics if anything is exported.
    #[must_use]
    pub fn new(config: Config, node_name: &str, registry: &Registry) -> Self {
        let Config { traces, logs, resource } = config;
        if traces.is_none() && logs.is_none() {
            return Self { telemetry: Telemetry::default(), _metrics: None };
        }
        let metrics = QueueMetrics::default();
        let spans = traces.as_ref().map(|config| Queue::new(SpanData::NAME, &config.export, &metrics));
        let records = logs.as_ref().map(|config| Queue::new(LogRecord::NAME, config, &metrics));
        let node = Node {
            name: node_name.to_owned(),
            attributes: resource,
            traces: traces.zip(spans),
            logs: logs.zip(records),
        };
        let _metrics = Some(registry.register(Component::Kubelet, metrics));
        Self { telemetry: Telemetry(Some(Arc::new(node))), _metrics }
    }

    /// Returns the handle for the node's components.
    #[must_use]
    pub fn handle(&self) -> Telemetry {
        self.telemetry.clone()
    }

    /// Exports until `shutdown`, and then flushes for up to two seconds. `dialer` reaches a collector in the cluster.
    ///
    /// # Errors
    /// Never. Failed exports are logged and counted.
    pub fn run(
        self,
        dialer: Dialer,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(), Infallible>> {
        Box::pin(self.run_inner(dialer, shutdown))
    }

    async fn run_inner(self, dialer: Dialer, shutdown: CancellationToken) -> Result<(), Infallible> {
        let Some(node) = self.telemetry.0 else {
            shutdown.cancelled().await;
            return Ok(());
        };
        let traces = node.traces.clone().map(|(config, queue)| {
            Box::pin(pipeline::run(queue, config.export, Arc::clone(&dialer), shutdown.clone()))
        });
        let logs =
            node.logs.clone().map(|(config, queue)| Box::pin(pipeline::run(queue, config, dialer, shutdown)));
        tokio::join!(OptionFuture::from(traces), OptionFuture::from(logs));
        Ok(())
    }
}

impl Telemetry {
    /// Returns the gateway's tracer, if traces are exported.
    #[must_use]
    pub fn gateway(&self) -> Option<Tracer> {
        let node = self.0.as_ref()?;
        let default = KeyValue::new("service.name", "coracle-gateway");
        node.tracer(&node.resource([default].into_iter().chain(node.attributes.iter().cloned())))
    }

    /// Returns a container's tracer and logger.
    #[must_use]
    pub fn container(&self, identity: ContainerIdentity<'_>) -> ContainerTelemetry {
        let Some(node) = &self.0 else { return ContainerTelemetry::default() };
        let ContainerIdentity { service, namespace, pod, pod_uid, container, restart_count } = identity;
        let instance = format!("{namespace}.{pod}.{container}");
        let texts = [
            ("service.name", service),
            ("service.namespace", namespace),
            ("service.instance.id", instance.as_str()),
            ("k8s.namespace.name", namespace),
            ("k8s.pod.name", pod),
            ("k8s.pod.uid", pod_uid),
            ("k8s.container.name", container),
        ];
        let own = texts.map(|(key, value)| KeyValue::new(key, truncated(value).to_owned()));
        let restarts = KeyValue::new("k8s.container.restart_count", i64::from(restart_count));
        // The node's `service.*` attributes describe the gateway.
        let inherited = node.attributes.iter().filter(|pair| !pair.key.as_str().starts_with("service."));
        let resource = node.resource(inherited.cloned().chain(own).chain([restarts]));
        let tracer = node.tracer(&resource);
        let logger =
            node.logs.as_ref().map(|(_, queue)| Logger { sink: Sink::Node(resource, Arc::clone(queue)) });
        ContainerTelemetry { tracer, logger }
    }
}

impl Node {
    /// Later attributes replace earlier ones.
    fn resource(&self, attributes: impl Iterator<Item = KeyValue>) -> Arc<Resource> {
        let builder = Resource::builder_empty().with_detector(Box::new(TelemetryResourceDetector));
        let node = KeyValue::new("k8s.node.name", self.name.clone());
        Arc::new(builder.with_attributes(attributes).with_attribute(node).build())
    }

    fn tracer(&self, resource: &Arc<Resource>) -> Option<Tracer> {
        let (config, queue) = self.traces.as_ref()?;
        Some(Tracer::new(config.settings, Sink::Node(Arc::clone(resource), Arc::clone(queue))))
    }
}
