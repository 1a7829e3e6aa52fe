//! The node agent: runs the pods bound to its node, through any CRI container runtime.
//!
//! | module | part |
//! |---|---|
//! | [`config`](Config) | what a kubelet is told |
//! | `node` | the Node object: registration, capacity, conditions, heartbeat Lease |
//! | `node_state`, `events` | what the parts know of the node; events about it and its pods |
//! | `informers` | what it follows of the rest of the cluster |
//! | `kubelet` | makes the parts and gives each what it uses |
//! | `pods` | what there is of each pod, for all parts to read; queues those that have updates |
//! | `pod_workers` | one worker per pod: looks, plans (`coracle_plan::kubelet`), acts, reports |
//! | `sync_loop` | hands changes at the API server, and what the PLEG tells, to the pods' workers |
//! | `pleg` | what happens in the runtime: its event stream, and a relist to be sure |
//! | `cri` | the runtime's calls, each with a time limit |
//! | `api_call` | requests to the API server, each with a time limit |
//! | `image_pulls` | with which secrets images were pulled |
//! | `images` | removes unused images when the disk fills up |
//! | `eviction` | ends pods that take more than they may, or than the node has |
//! | `shutdown` | ends all pods before the machine goes down |
//! | `probes` | liveness, readiness and startup probes |
//! | `hooks` | what a pod wants to happen after a container's start and before its stop |
//! | `termination_message` | what a container leaves to say when it ends |
//! | `resolver`, `hosts_file` | what names mean to a pod |
//! | `volumes`, `objects` | directories and files for pods, and the objects they are made of |
//! | `identity` | uid, name and host name of a pod |
//! | `disk` | how files are written and removed |
//! | `checkpoint` | what is needed to run pods again without an API server |
//! | `static_pods` | pods that files of the node describe |
//! | `fake`, `fake_spec` | nodes whose runtime only pretends |
//! | `stats` | what containers and the machine use |
//! | `logs`, `server` | container logs, and the node API that serves them |
//!
//! Invariants: this crate reaches the API server only through `kube::Client` and the runtime only through
//! CRI; it decides nothing about pods that `plan` could decide; it never retries without a delay; and an idle
//! pod costs a map entry and no task.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api_call;
mod checkpoint;
mod config;
mod convert;
mod cri;
mod devices;
mod disk;
mod error;
mod events;
mod eviction;
mod fake;
mod fake_spec;
mod hooks;
mod hosts_file;
mod identity;
mod image_pulls;
mod images;
mod informers;
mod kubelet;
mod logs;
mod node;
mod node_state;
mod objects;
mod pleg;
mod pod_workers;
mod pods;
mod probes;
mod requests;
mod resolver;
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

pub use config::{Config, FakeNode, InvalidReservation, Reserved, Settings};
pub use devices::{Device, InvalidDevice};
pub use error::Error;
pub use fake::{FAKE_NODES_MAX, FakeNodes};
pub use fake_spec::{FakeSpec, InvalidSpec, NodeGroup};
pub use image_pulls::ImagePulls;
pub use informers::NodeInformers;
pub use node::renew_lease;
pub use service::{Handle, Service};
