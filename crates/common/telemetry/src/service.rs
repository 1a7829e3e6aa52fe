//! A node's export task, and the handle from which its components get tracers and loggers.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use coracle_metrics::{Component, Registration, Registry};
use futures::future::{BoxFuture, OptionFuture};
use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::SpanData;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ExportConfig, TraceConfig};
use crate::log_files::{Backlog, Exporter, Source};
use crate::logger::{LogRecord, Logger};
use crate::pipeline::{self, Collector, Signal as _};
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
    /// Set if logs are exported and this process runs the containers.
    backlog: OnceLock<Arc<Backlog>>,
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

impl<'a> ContainerIdentity<'a> {
    fn of(source: &'a Source) -> Self {
        let Source { service, namespace, pod, pod_uid, container, restart_count, .. } = source;
        Self { service, namespace, pod, pod_uid, container, restart_count: *restart_count }
    }

    pub(crate) fn to_source(self, path: &Path) -> Source {
        let [service, namespace, pod, pod_uid, container] =
            [self.service, self.namespace, self.pod, self.pod_uid, self.container]
                .map(|text| truncated(text).to_owned());
        Source {
            path: path.to_owned(),
            service,
            namespace,
            pod,
            pod_uid,
            container,
            restart_count: self.restart_count,
        }
    }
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
            backlog: OnceLock::new(),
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
        let files = node.logs.clone().zip(node.backlog.get().cloned()).map(|((config, queue), backlog)| {
            let node = Arc::clone(&node);
            let exporter = Exporter {
                backlog,
                queue,
                resource: Box::new(move |source: &Source| {
                    node.container_resource(ContainerIdentity::of(source))
                }),
                collector: Collector::new(config.clone(), Arc::clone(&dialer)),
                config,
            };
            Box::pin(exporter.run(shutdown.clone()))
        });
        let logs =
            node.logs.clone().map(|(config, queue)| Box::pin(pipeline::run(queue, config, dialer, shutdown)));
        tokio::join!(OptionFuture::from(traces), OptionFuture::from(logs), OptionFuture::from(files));
        Ok(())
    }
}

impl Telemetry {
    /// Stores the state of the log export in `dir`, and resumes from it. Call this before [`Service::run`].
    pub fn resume_log_export(&self, dir: &Path) {
        if let Some(node) = self.0.as_ref().filter(|node| node.logs.is_some()) {
            node.backlog.get_or_init(|| Arc::new(Backlog::open(dir)));
        } else {
            // It exists only if an earlier run exported logs.
            let _ = std::fs::remove_dir_all(dir);
        }
    }

    /// Exports the lines of a container's log file, and of the files that replace it.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn export_log(&self, identity: ContainerIdentity<'_>, path: &Path) -> io::Result<()> {
        let backlog = self.0.as_ref().and_then(|node| node.backlog.get());
        backlog.map_or(Ok(()), |backlog| backlog.add(&identity.to_source(path)))
    }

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
        let resource = node.container_resource(identity);
        let tracer = node.tracer(&resource);
        let logger =
            node.logs.as_ref().map(|(_, queue)| Logger { sink: Sink::Node(resource, Arc::clone(queue)) });
        ContainerTelemetry { tracer, logger }
    }
}

impl Node {
    fn container_resource(&self, identity: ContainerIdentity<'_>) -> Arc<Resource> {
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
        let inherited = self.attributes.iter().filter(|pair| !pair.key.as_str().starts_with("service."));
        self.resource(inherited.cloned().chain(own).chain([restarts]))
    }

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
