//! This machine's image store and registry configuration, at their standard locations.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::{PullConfig, Puller, Store};

/// The system-wide registry configuration directory.
const SYSTEM_CONFIG_DIR: &str = "/etc/coracle";
/// Names a code cache that replaces both the per-user cache and the one in the data directory.
const CODE_CACHE_VARIABLE: &str = "CORACLE_CODE_CACHE_DIR";

static CODE_CACHE_DIR: OnceLock<PathBuf> = OnceLock::new();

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
    with_samples(match (dir, configured_code_dir()) {
        (Some(_), Some(code)) => Store::open_with_code_dir(dir, Some(code.as_path())),
        (Some(_), None) => Store::open(dir),
        (None, _) => Store::ephemeral(None, shared_code_dir().as_deref()),
    })
}

/// Opens the image store of a node that is starting, and deletes the content that a crash left unreferenced.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_node_images(dir: &Path) -> Result<Store, Error> {
    let store = open_images(Some(dir))?;
    if let Err(error) = store.remove_orphans() {
        tracing::warn!(%error, "failed to delete unreferenced image content");
    }
    crate::pull::blobs::remove_leftovers_at_start(&dir.join("ingest"));
    Ok(store)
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
    crate::builtin::register(&store)?;
    Ok(store)
}

/// Overrides `CORACLE_CODE_CACHE_DIR` for the stores that this process opens later. Only the first call has an effect.
pub fn set_code_cache_dir(dir: &Path) {
    CODE_CACHE_DIR.get_or_init(|| dir.to_owned());
}

fn configured_code_dir() -> Option<PathBuf> {
    CODE_CACHE_DIR.get().cloned().or_else(|| path_variable(CODE_CACHE_VARIABLE))
}

/// The code cache shared by ephemeral clusters, so that each module is compiled once.
fn shared_code_dir() -> Option<PathBuf> {
    configured_code_dir().or_else(|| Some(cache_dir()?.join("code")))
}

/// The directory of this user's caches: `$XDG_CACHE_HOME/coracle` or `~/.cache/coracle`.
#[must_use]
pub fn cache_dir() -> Option<PathBuf> {
    let base = path_variable("XDG_CACHE_HOME").or_else(|| Some(path_variable("HOME")?.join(".cache")))?;
    Some(base.join("coracle"))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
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
