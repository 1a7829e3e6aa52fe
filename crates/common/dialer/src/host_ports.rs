//! The ports of the host's loopback that pods may reach.

use std::fmt;
use std::sync::Arc;

/// Held while a port is tested, so that pods cannot occupy more than one blocking thread.
static CHECK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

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
            Some(is_exposed) => {
                let turn = CHECK.lock().await;
                let check = move || {
                    let _turn = turn;
                    is_exposed(port)
                };
                tokio::task::spawn_blocking(check).await.unwrap_or(false)
            }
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
