//! Passes operations on a volume's SQLite databases to the runtime, for the namespace that has claimed the volume.

use std::io;
use std::path::Path;
use std::time::Duration;

use coracle_client::Api;
use coracle_client::events::Type;
use coracle_cri::databases::v1::run_request::Operation;
use coracle_cri::databases::v1::{Backup, Command, RunRequest};
use coracle_cri::runtime::v1::{PodSandboxConfig, PodSandboxMetadata};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use tonic::Code;

use super::Host;
use crate::api_call::{ApiError, with_timeout};
use crate::convert::{image_spec, is_private_image};
use crate::cri::CallError;
use crate::volumes::{capacity_file, local_path_dir};

/// Timeout for reading a PersistentVolume.
const GET_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum DatabaseError {
    #[error("failed to open the directory of the volume: {0}")]
    Directory(#[from] io::Error),
    #[error("failed to get the PersistentVolume: {0}")]
    Volume(Box<ApiError>),
    #[error("failed to pull the image: {0}")]
    Image(CallError),
    #[error(transparent)]
    Runtime(#[from] CallError),
}

/// Copies the database at `path` in a volume. Returns `false` if the runtime cannot read it as a database.
pub(super) async fn back_up(
    host: &Host,
    volume: &str,
    path: &Path,
    to: &Path,
) -> Result<bool, DatabaseError> {
    let backup = Backup { path: path.display().to_string(), destination: to.display().to_string() };
    let (mut request, claim) = request_for(host, volume).await?;
    request.operation = Some(Operation::Backup(backup));
    match host.runtime.run_database_job(request).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_unimplemented() => Ok(false),
        Err(CallError::Rpc { code: Code::DataLoss, message }) => {
            tracing::warn!(volume, ?path, error = ?message, "saving the files of a corrupt SQLite database unchanged");
            if let Some(claim) = claim {
                let message = format!("A backup contains the corrupt SQLite database {path:?}: {message}");
                host.events.event(&claim, Type::Warning, "CorruptDatabase", &message);
            }
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Runs a command of the applications API. `image` may contain the configuration of its database.
pub(super) async fn run_command(
    host: &Host,
    volume: &str,
    image: Option<&str>,
    json: String,
) -> Result<String, DatabaseError> {
    let (mut request, _) = request_for(host, volume).await?;
    let image = match image {
        Some(name) => image_id(host, name, &request.namespace).await.map_err(DatabaseError::Image)?,
        None => String::new(),
    };
    request.operation = Some(Operation::Command(Command { json, image }));
    Ok(host.runtime.run_database_job(request).await?)
}

/// Returns a request for the volume without an operation, and the volume's claim.
async fn request_for(
    host: &Host,
    name: &str,
) -> Result<(RunRequest, Option<ObjectReference>), DatabaseError> {
    let directory = tokio::fs::canonicalize(local_path_dir(&host.config).join(name)).await?;
    let api = Api::<PersistentVolume>::all(host.client.clone());
    let volume = with_timeout(GET_TIMEOUT, api.get(name))
        .await
        .map_err(|error| DatabaseError::Volume(Box::new(error)))?;
    let claim = volume.spec.and_then(|spec| spec.claim_ref);
    // An unclaimed volume gets a separate worker.
    let namespace =
        claim.as_ref().and_then(|claim| claim.namespace.clone()).unwrap_or_else(|| format!("volume:{name}"));
    let capacity_file = capacity_file(&directory).display().to_string();
    Ok((
        RunRequest { namespace, volume: directory.display().to_string(), capacity_file, operation: None },
        claim,
    ))
}

/// Pulls an image if it is missing, as it can be while an application is scaled to zero. A private image is always
/// pulled, because the cached one may be from a deleted namespace with the same name.
pub(super) async fn image_id(host: &Host, name: &str, namespace: &str) -> Result<String, CallError> {
    if let Some(image) = host.runtime.image_status_for(name, namespace).await?
        && !is_private_image(&image)
    {
        return Ok(image.id);
    }
    let metadata = Some(PodSandboxMetadata { namespace: namespace.to_owned(), ..Default::default() });
    let sandbox = PodSandboxConfig { metadata, ..Default::default() };
    Ok(host.runtime.pull_image(image_spec(name), None, sandbox).await?.0)
}
