//! Connection strings, in libpq's key-value or URL form.

use std::sync::Arc;

use coracle_hint::Message;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use crate::Grants;

/// Maximum length of a connection string. A longer one is invalid.
const ADDRESS_BYTES_MAX: usize = 4096;
const DEFAULT_PORT: u16 = 5432;

/// A valid connection string whose servers the guest may connect to.
pub(super) struct Address {
    pub(super) key: Arc<Key>,
    pub(super) config: Config,
    /// Hosts and ports, in the order to try.
    pub(super) servers: Vec<(String, u16)>,
}

/// What must be equal for a connection to be reused. It includes the password.
#[derive(PartialEq, Eq)]
pub(super) struct Key {
    text: String,
    pub(super) ca: Option<String>,
}

impl Address {
    pub(super) fn parse(text: String, ca: Option<String>, grants: &Grants) -> Result<Self, String> {
        let invalid = |problem: &str| format!("invalid connection string: {problem}");
        if text.len() > ADDRESS_BYTES_MAX {
            return Err(invalid(&format!("expected at most {ADDRESS_BYTES_MAX} bytes")));
        }
        // tokio-postgres lacks these modes. Certificates are always verified in full.
        let normalized = text
            .replace("sslmode=verify-full", "sslmode=require")
            .replace("sslmode=verify-ca", "sslmode=require");
        // The parser's error can quote part of a password.
        let config: Config = normalized.parse().map_err(|_| {
            invalid("expected a postgres:// URL or key=value pairs, with supported options only")
        })?;
        if !config.get_hostaddrs().is_empty()
            || config.get_target_session_attrs() != TargetSessionAttrs::Any
            || config.get_load_balance_hosts() != LoadBalanceHosts::Disable
        {
            return Err(invalid("hostaddr, target_session_attrs and load_balance_hosts are not supported"));
        }
        // The default would be the name of the node's user.
        if config.get_user().is_none() || config.get_hosts().is_empty() {
            return Err(invalid("expected a host and a user"));
        }
        let mut servers = Vec::new();
        for (index, host) in config.get_hosts().iter().enumerate() {
            let Host::Tcp(host) = host else { return Err(invalid("Unix sockets are not supported")) };
            let ports = config.get_ports();
            let port = ports.get(index).or(ports.first()).copied().unwrap_or(DEFAULT_PORT);
            if !grants.allows_host("postgres", host, port) {
                let message = Message::new("failed to connect: the address is not allowed")
                    .hint(format!("add postgres://{host}:{port} to allowed_outbound_hosts"));
                return Err(message.to_string());
            }
            servers.push((host.clone(), port));
        }
        Ok(Self { key: Arc::new(Key { text, ca }), config, servers })
    }

    /// An estimate of its memory.
    pub(super) fn bytes(&self) -> usize {
        3 * self.key.text.len() + 128 * self.servers.len() + self.key.ca.as_ref().map_or(0, String::len)
    }
}
