//! This machine's image store and registry configuration, at their standard locations.

use std::path::{Path, PathBuf};

use crate::{PullConfig, Puller, Store};

/// The system-wide registry configuration directory.
const SYSTEM_CONFIG_DIR: &str = "/etc/coracle";

/// Why the local image store is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store directory cannot be used.
    #[error("failed to open the image store")]
    Open(#[from] crate::OpenError),
    /// A built-in image has an invalid name.
    #[error(transparent)]
    Samples(#[from] crate::InvalidReference),
}

/// Opens the image store of this process: in `dir`, or in memory. Includes the built-in images.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_images(dir: Option<&Path>) -> Result<Store, Error> {
    with_samples(match dir {
        Some(_) => Store::open(dir),
        None => Store::ephemeral(None, shared_code_dir().as_deref()),
    })
}

/// Opens the image store of an ephemeral cluster in its temporary `dir`, where `coracle image load` reaches it.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_ephemeral_images(dir: &Path) -> Result<Store, Error> {
    with_samples(Store::ephemeral(Some(dir), shared_code_dir().as_deref()))
}

fn with_samples(store: Result<Store, crate::OpenError>) -> Result<Store, Error> {
    let store = store?;
    crate::samples::register(&store)?;
    Ok(store)
}

/// The per-user code cache shared by ephemeral clusters, so that each module is compiled once:
/// `$XDG_CACHE_HOME/coracle/code` or `~/.cache/coracle/code`.
fn shared_code_dir() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")))?;
    Some(base.join("coracle/code"))
}

/// Creates a puller configured from `<data-dir>` and `/etc/coracle`: `certs.d/<registry>/hosts.toml` for
/// mirrors and other host settings, `policy.json` for required signatures.
#[must_use]
pub fn puller(store: Store, data_dir: &Path) -> Puller {
    let dirs = [data_dir, Path::new(SYSTEM_CONFIG_DIR)];
    let config = PullConfig {
        hosts: dirs.map(|dir| dir.join("certs.d")).to_vec(),
        policies: dirs.map(|dir| dir.join("policy.json")).to_vec(),
    };
    Puller::new(store, config)
}
