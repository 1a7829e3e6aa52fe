//! Access to the cluster's image registry with the credentials in a kubeconfig.

use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_images::{ClusterRegistry, Credentials, Puller};

use crate::kubeconfig::CurrentContext;

/// Points `puller` at the registry of the kubeconfig's cluster and returns the user's credentials.
///
/// # Errors
/// If the file cannot be read, or lacks a server or a CA.
pub fn use_cluster_registry(puller: &Puller, kubeconfig: &Path) -> Result<Credentials> {
    let (ClusterRegistry { url, tls }, credentials) = registry_from_kubeconfig(kubeconfig)
        .context("failed to load cluster registry credentials from --kubeconfig or KUBECONFIG")?;
    puller.set_cluster_registry(coracle_uplink::Dialer::default(), tls, move || vec![url.clone()]);
    Ok(credentials)
}

/// Reads the cluster registry's endpoint and the user's credentials from a kubeconfig.
///
/// # Errors
/// When the file cannot be read, or has no server URL.
pub fn registry_from_kubeconfig(
    path: &Path,
) -> Result<(ClusterRegistry, Credentials), crate::kubeconfig::Error> {
    let context = CurrentContext::read(path)?;
    let credentials = Credentials { registry_token: context.token().to_owned(), ..Credentials::default() };
    Ok((ClusterRegistry { tls: context.tls()?, url: context.server }, credentials))
}
