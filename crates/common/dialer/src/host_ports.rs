//! The ports of the host's loopback that pods may reach.

use std::fmt;
use std::sync::Arc;

/// A list of TCP ports, and a test for ports that change while the node runs.
#[derive(Clone, Default)]
pub struct HostPorts {
    /// The ports that are always exposed.
    pub listed: Vec<u16>,
    /// Returns whether another port is exposed now. It can block.
    pub is_exposed: Option<Arc<dyn Fn(u16) -> bool + Send + Sync>>,
}

impl HostPorts {
    /// Whether pods may connect to `port`.
    pub async fn contains(&self, port: u16) -> bool {
        match self.is_exposed.clone() {
            _ if self.listed.contains(&port) => true,
            Some(is_exposed) => tokio::task::spawn_blocking(move || is_exposed(port)).await.unwrap_or(false),
            None => false,
        }
    }
}

impl From<Vec<u16>> for HostPorts {
    fn from(listed: Vec<u16>) -> Self {
        Self { listed, is_exposed: None }
    }
}

impl fmt::Debug for HostPorts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("HostPorts").field("listed", &self.listed).finish_non_exhaustive()
    }
}
