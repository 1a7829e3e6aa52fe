//! Access to the cluster's image registry with the credentials in a kubeconfig.

use anyhow::{Context as _, Result};
use coracle_images::{ClusterRegistry, Credentials, Puller};

use crate::kubeconfig::CurrentContext;

/// Points `puller` at the registry of the context's cluster and returns the user's credentials.
///
/// # Errors
/// If the context lacks credentials.
pub fn use_cluster_registry(puller: &Puller, context: &CurrentContext) -> Result<Credentials> {
    let (ClusterRegistry { url, tls }, credentials) =
        registry_of(context).context("failed to load cluster registry credentials from the kubeconfig")?;
    puller.set_cluster_registry(coracle_dialer::Dialer::default(), tls, move || vec![url.clone()]);
    Ok(credentials)
}

/// Returns the cluster registry's endpoint and the user's credentials.
///
/// # Errors
/// If the context lacks credentials.
pub fn registry_of(
    context: &CurrentContext,
) -> Result<(ClusterRegistry, Credentials), crate::kubeconfig::Error> {
    let credentials = Credentials { registry_token: context.token().to_owned(), ..Credentials::default() };
    Ok((ClusterRegistry { tls: context.tls()?, url: context.server.clone() }, credentials))
}
