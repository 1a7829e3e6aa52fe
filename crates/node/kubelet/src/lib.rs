//! The node agent: runs the pods bound to its node, through any CRI container runtime.
//!
//! | module | part |
//! |---|---|
//! | [`config`](Config) | the kubelet's configuration |
//! | `node` | the Node object: registration, capacity, conditions, heartbeat Lease |
//! | `node_state`, `events` | shared node state; Events for the node and its pods |
//! | `informers` | watches of other cluster objects |
//! | `kubelet` | constructs and wires the components |
//! | `pods` | shared per-pod state; queues pods that have updates |
//! | `pod_workers` | one worker per pod: refreshes, plans (`plan`), executes, reports status |
//! | `sync_loop` | dispatches API changes and PLEG events to the pod workers |
//! | `pleg` | pod lifecycle events: the runtime's event stream, with a relist as fallback |
//! | `cri` | CRI calls, each with a timeout |
//! | `api_call` | API requests, each with a timeout |
//! | `image_pulls` | the secrets that each image was pulled with |
//! | `images` | removes unused images when the disk fills up |
//! | `eviction` | evicts pods that exceed their limits, or under node pressure |
//! | `shutdown` | graceful node shutdown |
//! | `probes` | liveness, readiness and startup probes |
//! | `hooks` | `postStart` and `preStop` hooks |
//! | `termination_message` | container termination messages |
//! | `resolver`, `hosts_file` | a pod's DNS configuration and `/etc/hosts` |
//! | `volumes`, `objects` | pod volumes, and the API objects that they project |
//! | `identity` | uid, name and host name of a pod |
//! | `disk` | helpers for writing and removing files |
//! | `checkpoint` | the state needed to restart pods without an API server |
//! | `static_pods` | pods defined by manifest files on the node |
//! | `fake`, `fake_spec` | nodes with a simulated runtime |
//! | `fake_runtime` | the runtime of fake nodes, and of containers that image rules simulate |
//! | `stats` | container, volume and node resource usage, and the metrics that are computed on scrape |
//! | `metrics` | the counters and histograms that the other modules record |
//! | [`local_api`] | the messages of the Unix socket for `coracle device` |
//! | `logs`, `server` | container logs, and the node API that serves them |
//!
//! Invariants: this crate reaches the API server only through `kube::Client` and the runtime only through
//! CRI; it decides nothing about pods that `plan` could decide; it never retries without a delay; and an idle
//! pod costs a map entry and no task.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api_call;
mod checkpoint;
mod clock_skew;
mod config;
mod convert;
mod corrupt_files;
mod cri;
mod devices;
mod disk;
mod disk_watch;
mod error;
mod events;
mod eviction;
mod fake;
mod fake_runtime;
mod fake_spec;
mod hooks;
mod hosts_file;
mod identity;
mod image_pulls;
mod images;
mod informers;
mod kubelet;
pub mod local_api;
mod logs;
mod metrics;
mod node;
mod node_state;
mod object_watches;
mod objects;
pub mod plan;
mod pleg;
mod pod_certificates;
mod pod_workers;
mod pods;
mod probes;
mod pull_queue;
mod requests;
mod resolver;
mod restore_hold;
mod runtime_metrics;
mod security;
mod server;
mod service;
mod shutdown;
mod static_pods;
mod stats;
mod storage;
mod sync_loop;
mod termination_message;
mod timers;
mod volumes;

pub use self::config::{Config, FakeNode, InvalidReservation, NodeMount, Reserved, Settings, WatchedDisk};
pub use self::devices::{Device, InvalidDevice};
pub use self::error::Error;
pub use self::fake::{FAKE_NODES_MAX, FakeNodes};
pub use self::fake_spec::{FakeSpec, InvalidSpec, NodeGroup};
pub use self::image_pulls::ImagePulls;
pub use self::informers::NodeInformers;
pub use self::service::{Handle, Service};
pub use self::static_pods::COMPONENT_ANNOTATION;

/// The metrics that this crate defines, for `/metrics` and then for the endpoints below it.
pub const METRICS: &[&[coracle_metrics::Definition]] = {
    use coracle_metrics::MetricSet as _;
    &[
        metrics::KubeletMetrics::DEFINITIONS,
        stats::StateMetrics::DEFINITIONS,
        stats::ClaimMetrics::DEFINITIONS,
        stats::CadvisorMetrics::DEFINITIONS,
        stats::UsageMetrics::DEFINITIONS,
        stats::ResourceMetrics::DEFINITIONS,
        probes::ProbeMetrics::DEFINITIONS,
    ]
};
