//! The generic server: listener, request filters and default objects.
//!
//! | concern | module |
//! |---|---|
//! | settings | [`config`] |
//! | what the embedding application's handlers may call | [`embedding`] |
//! | startup and shutdown | [`service`] |
//! | TCP accept, TLS, client certificate, connection limits | [`listener`] |
//! | the request filter chain | [`router`] |
//! | priority levels and fair queues | [`flow_control`] |
//! | `/livez`, `/readyz`; `/flagz`, `/statusz` | [`health`], [`zpages`] |
//! | default objects | [`bootstrap`] |
//! | tracking of live API servers | [`servers`] |
//! | roles for the authorizer | [`rbac_informer`] |
//! | the last-used label of legacy tokens | [`token_use`] |
//! | compaction of an external etcd | [`compaction`] |

mod bootstrap;
mod compaction;
pub mod config;
mod embedding;
mod error;
mod flow_control;
mod health;
mod listener;
mod rbac_informer;
mod reset;
mod router;
mod servers;
mod service;
mod token_use;
mod uplinks;
mod zpages;

pub use config::{Config, Extension};
pub use error::Error;
pub(crate) use flow_control::FlowMetrics;
pub(crate) use health::HealthMetrics;
pub use servers::servers;
pub use service::{Handle, Service};
