//! Keeps a node's tunnel port across restarts. Without a server, its neighbors cannot learn a new one.

use std::path::Path;

use coracle_pod_network::{Config, Error, Fabric};
use coracle_util::{durable, sealed};
use tracing::warn;

/// Creates the network with the tunnel port in `file`. If that is missing or unavailable, saves a new one.
pub(crate) fn create_fabric(config: Config, file: &Path) -> Result<Fabric, Error> {
    let mut resumed = config.clone();
    if let Some(address) = resumed.tunnel.as_mut().and_then(|tunnel| tunnel.listen.as_mut())
        && let Some(port) = load(file)
    {
        address.set_port(port);
        match Fabric::new(resumed) {
            Err(Error::Listen { address, source }) => {
                warn!(%address, error = %source, "failed to reuse the tunnel port; other nodes need a server to learn the new one");
            }
            result => return result,
        }
    }
    let fabric = Fabric::new(config)?;
    if let Some(address) = fabric.tunnel_address()
        && let Err(error) = durable::write(file, sealed::seal_text(&format!("{}\n", address.port())))
    {
        warn!(path = %file.display(), %error, "failed to save the tunnel port");
    }
    Ok(fabric)
}

fn load(file: &Path) -> Option<u16> {
    sealed::read_text(file, "choosing another tunnel port")?.trim().parse().ok()
}
