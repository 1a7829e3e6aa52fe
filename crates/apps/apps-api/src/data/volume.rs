//! Finds the `local-path` volume that holds an application's data.

use coracle_api::names::dns1123_subdomain;
use coracle_api::status::Status;
use coracle_apps_types::{App, names};
use coracle_objects::data_generation::DATA_DELETED;
use coracle_objects::object::{annotation, label, name, uid};
use coracle_objects::storage::local_path;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::caller::{Client, collection_path};
use crate::id::AppId;
use crate::invalid::conflict;

/// A volume that is bound to an application's claim.
pub(crate) struct AppVolume {
    /// The name of the PersistentVolume.
    pub(crate) name: String,
    pub(crate) node: String,
}

impl AppVolume {
    /// Finds the volume of a claim, with a privileged client. 409 unless they are bound to each other.
    pub(crate) async fn bound_to(client: &Client, claim: &PersistentVolumeClaim) -> Result<Self, Status> {
        let problem =
            |what: &str| conflict(format!("PersistentVolumeClaim {:?} {what}", name(&claim.metadata)));
        let unbound = || problem("is not bound to a volume");
        let wanted = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
        let wanted = wanted.filter(|name| !name.is_empty()).ok_or_else(unbound)?;
        let volume: PersistentVolume = read(client, None, wanted).await?.ok_or_else(unbound)?;
        // A claim can name any volume, including that of another namespace.
        let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
        if owner != Some(uid(&claim.metadata)) {
            return Err(unbound());
        }
        let node =
            local_path::node_of(&volume).ok_or_else(|| problem("is not bound to a local-path volume"))?;
        Ok(Self { name: name(&volume.metadata).to_owned(), node: node.to_owned() })
    }

    /// The API path of the volume's archive on its node.
    pub(crate) fn proxy_path(&self) -> String {
        format!("/api/v1/nodes/{}/proxy/volumes/{}", self.node, self.name)
    }
}

/// Reads the claim that an application mounts at `/data`. 409 if there is none.
pub(crate) async fn claim(client: &Client, app: &App) -> Result<PersistentVolumeClaim, Status> {
    let id = AppId::of(app);
    let name = app.status.volume_claim.as_deref();
    let name = name.ok_or_else(|| conflict(format!("application {:?} has no volume", id.name)))?;
    let claim = read(client, Some(&id.namespace), name).await?;
    let claim: PersistentVolumeClaim =
        claim.ok_or_else(|| conflict(format!("PersistentVolumeClaim {name:?} does not exist")))?;
    if annotation(&claim.metadata, DATA_DELETED).is_some() {
        return Err(conflict(format!("PersistentVolumeClaim {name:?} is being deleted")));
    }
    check_access(app, &claim).map(|()| claim)
}

/// 409 if an unrelated claim has the name of the application's own. Admission has checked any other that it mounts.
pub(crate) fn check_access(app: &App, claim: &PersistentVolumeClaim) -> Result<(), Status> {
    let own = name(&app.metadata);
    let claim_name = name(&claim.metadata);
    if claim_name == names::claim(own) && label(&claim.metadata, names::APP_LABEL) != Some(own) {
        return Err(conflict(format!("PersistentVolumeClaim {claim_name:?} is not part of the application")));
    }
    Ok(())
}

/// Reads an object whose name a user chose, and which may therefore contain any character.
pub(crate) async fn read<K: k8s_openapi::Resource + coracle_json::FromJson>(
    client: &Client,
    namespace: Option<&str>,
    name: &str,
) -> Result<Option<K>, Status> {
    if !dns1123_subdomain(name).is_empty() {
        return Ok(None);
    }
    client.read(&format!("{}/{name}", collection_path::<K>(namespace))).await
}
