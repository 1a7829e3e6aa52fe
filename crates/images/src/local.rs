//! Image sources of this process: the local store, registry configuration, and the cluster's registry.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{ClusterRegistry, Credentials, PullConfig, Puller, Store};
use coracle_kubelet::ImagePulls;

use crate::kubeconfig::CurrentContext;

/// The system-wide registry configuration directory.
const SYSTEM_CONFIG_DIR: &str = "/etc/coracle";

/// Opens the image store of this process: in `dir`, or in memory. The samples are part of it.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_images(dir: Option<&Path>) -> Result<Store> {
    with_samples(match dir {
        Some(_) => Store::open(dir),
        None => Store::ephemeral(None, shared_code_dir().as_deref()),
    })
}

/// Opens the image store of an ephemeral cluster in its temporary `dir`, where `coracle image load` reaches it.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_ephemeral_images(dir: &Path) -> Result<Store> {
    with_samples(Store::ephemeral(Some(dir), shared_code_dir().as_deref()))
}

fn with_samples(store: Result<Store, coracle_images::OpenError>) -> Result<Store> {
    let store = store.context("the image store cannot be opened")?;
    coracle_images::samples::register(&store)?;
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
    let folders = [data_dir, Path::new(SYSTEM_CONFIG_DIR)];
    let config = PullConfig {
        hosts: folders.map(|folder| folder.join("certs.d")).to_vec(),
        policies: folders.map(|folder| folder.join("policy.json")).to_vec(),
    };
    Puller::new(store, config)
}

/// Opens a data directory's record of which pull secrets each image was pulled with.
#[must_use]
pub fn open_image_pulls(data_dir: &Path) -> ImagePulls {
    ImagePulls::open(data_dir.join("image-pulls.json"))
}

/// Points `puller` at the registry of the kubeconfig's cluster and returns the user's credentials.
///
/// # Errors
/// If the file cannot be read, or lacks a server or a CA.
pub(crate) fn use_cluster_registry(puller: &Puller, kubeconfig: &Path) -> Result<Credentials> {
    let (ClusterRegistry { url, tls }, credentials) = registry_from_kubeconfig(kubeconfig)
        .context("images of the cluster need its kubeconfig: tell it with --kubeconfig or KUBECONFIG")?;
    puller.set_cluster_registry(coracle_uplink::Dialer::default(), tls, move || vec![url.clone()]);
    Ok(credentials)
}

/// Reads the cluster registry's endpoint and the user's credentials from a kubeconfig.
///
/// # Errors
/// When the file cannot be read, or names no server.
pub fn registry_from_kubeconfig(path: &Path) -> Result<(ClusterRegistry, Credentials)> {
    let context = CurrentContext::read(path)?;
    let credentials = Credentials { registry_token: context.token().to_owned(), ..Credentials::default() };
    Ok((ClusterRegistry { tls: context.tls()?, url: context.server }, credentials))
}
