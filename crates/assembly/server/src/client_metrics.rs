//! The API request metrics of a server's components, each of which can have several clients.

use coracle_client::ClientMetrics;
use coracle_metrics::{Component, Registry};

/// The request metrics of each component of one server.
pub(crate) struct ServerClientMetrics {
    /// Requests of the tasks that support the API server, such as Lease renewal for connected nodes.
    pub(crate) api_server: ClientMetrics,
    /// Includes the watches of the shared informers.
    pub(crate) controller_manager: ClientMetrics,
    pub(crate) scheduler: ClientMetrics,
}

impl ServerClientMetrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        Self {
            api_server: ClientMetrics::register(registry, Component::ApiServer),
            controller_manager: ClientMetrics::register(registry, Component::ControllerManager),
            scheduler: ClientMetrics::register(registry, Component::Scheduler),
        }
    }
}
