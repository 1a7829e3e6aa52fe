//! Tells the registry which images releases use, so that it keeps them after their tags have moved.

use std::collections::HashSet;

use coracle_api::status::Status;
use coracle_apps_types::Release;
use coracle_images::{CLUSTER_REGISTRY, Reference};

use crate::caller::{Client, Handler};

/// Lists the images of the cluster's registry that releases use.
///
/// # Errors
/// If the releases cannot be read.
pub async fn release_images(handler: Handler) -> Result<HashSet<Reference>, Status> {
    let in_registry = |release: Release| {
        release.image().parse::<Reference>().ok().filter(|image| image.domain() == CLUSTER_REGISTRY)
    };
    match Client::system(handler).find(None, "", in_registry).await {
        // The cluster does not serve the group.
        Err(status) if status.code == 404 => Ok(HashSet::new()),
        found => Ok(found?.into_iter().collect()),
    }
}
