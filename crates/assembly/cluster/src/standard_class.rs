//! kind's `standard` StorageClass, backed by the built-in provisioner.

use anyhow::{Context as _, Result};
use coracle_client::{Api, Informers};
use coracle_objects::storage::is_default_class;
use coracle_objects::storage::local_path;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::PostParams;

const NAME: &str = "standard";

/// Creates the class unless it exists, as the default unless there is one. Returns once `informers` have seen it,
/// so that the controller that shares them does not make `local-path` a second default.
pub(crate) async fn create(client: kube::Client, informers: &Informers) -> Result<()> {
    let classes = informers.get::<StorageClass>();
    classes.synced().await;
    if classes.get(None, NAME).is_some() {
        return Ok(());
    }
    let mut changes = classes.subscribe();
    let mut class = local_path::class(!classes.list().iter().any(|class| is_default_class(class)));
    class.metadata.name = Some(NAME.to_owned());
    let api = Api::<StorageClass>::all(client);
    api.create(&PostParams::default(), &class).await.context("failed to create the standard StorageClass")?;
    while classes.get(None, NAME).is_none() && changes.next().await.is_some() {}
    Ok(())
}
