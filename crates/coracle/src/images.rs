//! Where the images of this process come from: its store, the folders that configure registries, and the
//! cluster's own registry.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{ClusterRegistry, Credentials, PullConfig, Puller, Store};
use coracle_kubelet::ImagePulls;

use crate::kubeconfig::CurrentContext;

/// Where a machine's administrator configures registries for all its users.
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

/// Where the clusters of this user that keep nothing have their compiled code, so that each module is compiled once
/// for all of them: `$XDG_CACHE_HOME/coracle/code` or `~/.cache/coracle/code`.
fn shared_code_dir() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")))?;
    Some(base.join("coracle/code"))
}

/// Pulls into a store as `<data-dir>` and the machine say: `certs.d/<registry>/hosts.toml` for mirrors
/// and the like, `policy.json` for whose signatures images need.
#[must_use]
pub fn puller(store: Store, data_dir: &Path) -> Puller {
    let folders = [data_dir, Path::new(SYSTEM_CONFIG_DIR)];
    let config = PullConfig {
        hosts: folders.map(|folder| folder.join("certs.d")).to_vec(),
        policies: folders.map(|folder| folder.join("policy.json")).to_vec(),
    };
    Puller::new(store, config)
}

/// With which secrets the images of a data directory were pulled.
#[must_use]
pub fn open_image_pulls(data_dir: &Path) -> ImagePulls {
    ImagePulls::open(data_dir.join("image-pulls.json"))
}

/// Lets `puller` reach the registry of the cluster that a kubeconfig names, and says who its user is there.
///
/// # Errors
/// When the file cannot be read, or lacks a server or an authority.
pub(crate) fn use_cluster_registry(puller: &Puller, kubeconfig: &Path) -> Result<Credentials> {
    let (ClusterRegistry { url, tls }, credentials) = registry_from_kubeconfig(kubeconfig)
        .context("images of the cluster need its kubeconfig: tell it with --kubeconfig or KUBECONFIG")?;
    puller.set_cluster_registry(coracle_uplink::Dialer::default(), tls, move || vec![url.clone()]);
    Ok(credentials)
}

/// How the user of a kubeconfig reaches the registry of its cluster.
///
/// # Errors
/// When the file cannot be read, or names no server.
pub fn registry_from_kubeconfig(path: &Path) -> Result<(ClusterRegistry, Credentials)> {
    let context = CurrentContext::read(path)?;
    let credentials = Credentials { registry_token: context.token().to_owned(), ..Credentials::default() };
    Ok((ClusterRegistry { tls: context.tls()?, url: context.server }, credentials))
}
