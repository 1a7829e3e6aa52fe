//! Reads and annotates the claims that are backed up.

use coracle_api::status::Status;
use coracle_client::{Api, api_message};
use coracle_objects::data_generation::{self, BACKUPS, DATA_DELETED};
use coracle_objects::object::{annotation, name, uid};
use coracle_objects::storage::LAST_BACKUP;
use coracle_objects::storage::claim::{is_bound, volume_of};
use coracle_objects::storage::local_path;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, PersistentVolumeClaim};
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::json;

/// How often to try annotating a claim that changes at the same time.
const ANNOTATE_ATTEMPTS: usize = 5;

/// The volume that a claim is bound to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) node: String,
}

impl Volume {
    /// Finds a claim's volume. 409 if it has none that can be backed up, and 503 if its node is offline.
    pub(super) async fn of(client: &Client, namespace: &str, claim: &str) -> Result<Self, Status> {
        let conflict = |problem: &str| {
            Status::failure(409, "Conflict", format!("PersistentVolumeClaim {claim:?} {problem}"))
        };
        let unbound = || conflict("is not bound to a local-path volume");
        let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
        let claim =
            claims.get_opt(claim).await.map_err(unavailable)?.ok_or_else(|| conflict("does not exist"))?;
        // Its contents must not become a backup of the next generation.
        if annotation(&claim.metadata, DATA_DELETED).is_some() {
            return Err(conflict("is being deleted"));
        }
        if !is_bound(&claim) || !is_name(volume_of(&claim)) {
            return Err(unbound());
        }
        let volume = Api::<PersistentVolume>::all(client.clone()).get_opt(volume_of(&claim)).await;
        let volume = volume.map_err(unavailable)?.ok_or_else(unbound)?;
        // A claim can name any volume, including that of another namespace.
        let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
        let node = local_path::node_of(&volume)
            .filter(|_| owner == Some(uid(&claim.metadata)))
            .ok_or_else(unbound)?;
        let status = Api::<Node>::all(client.clone()).get(node).await.map_err(unavailable)?.status;
        let conditions = status.and_then(|status| status.conditions).unwrap_or_default();
        if conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "Unknown") {
            return Err(Status::service_unavailable(format!("node {node} is offline")));
        }
        Ok(Self { name: name(&volume.metadata).to_owned(), node: node.to_owned() })
    }
}

/// The current generation of a claim's backups. Only the claim of an application, `NAME-data`, can have one.
pub(super) async fn generation(
    client: Client,
    namespace_uid: &str,
    claim: &str,
) -> Result<Option<u64>, Status> {
    let Some(application) = claim.strip_suffix("-data") else { return Ok(None) };
    let records = Api::<ConfigMap>::namespaced(client, data_generation::NAMESPACE);
    let record = records.get_opt(&data_generation::record_name(namespace_uid, application)).await;
    data_generation::read(&record.map_err(unavailable)?.unwrap_or_default(), BACKUPS)
        .map_err(Status::internal)
}

/// The time in a claim's [`LAST_BACKUP`] annotation.
pub(super) fn last_backup(claim: &PersistentVolumeClaim) -> Option<Timestamp> {
    annotation(&claim.metadata, LAST_BACKUP)?.parse().ok()
}

/// Sets [`LAST_BACKUP`], unless it records a later backup.
pub(super) async fn record_backup(
    client: &Client,
    namespace: &str,
    name: &str,
    time: Timestamp,
) -> Result<(), Status> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    let mut result = Ok(());
    for _ in 0..ANNOTATE_ATTEMPTS {
        let claim = claims.get(name).await.map_err(unavailable)?;
        if last_backup(&claim)
            .is_some_and(|last| last.as_second() >= time.as_second() && last <= Timestamp::now())
        {
            return Ok(());
        }
        let patch = Patch::Merge(json!({"metadata": {
            "resourceVersion": claim.metadata.resource_version,
            "annotations": {LAST_BACKUP: format!("{time:.0}")},
        }}));
        result = claims.patch(name, &PatchParams::default(), &patch).await.map(drop);
        if !matches!(&result, Err(kube::Error::Api(status)) if status.code == 409) {
            break;
        }
    }
    result.map_err(unavailable)
}

/// Whether `text` is a valid object name, and therefore safe in paths.
pub(super) fn is_name(text: &str) -> bool {
    coracle_api::names::dns1123_subdomain(text).is_empty()
}

pub(super) fn unavailable(error: kube::Error) -> Status {
    Status::service_unavailable(api_message(&error))
}
