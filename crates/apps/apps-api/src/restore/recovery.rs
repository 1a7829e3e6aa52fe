//! Resumes the switches that a failed server has left, as the user who requested the restore.
//!
//! Every server tries. The application's lock makes them wait for a restore that is still running.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_client::{Informers, ObjectKey};
use coracle_objects::object;
use coracle_util::backoff::Backoff;
use k8s_openapi::api::core::v1::PersistentVolume;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{plan, switch};
use crate::caller::Client;
use crate::id::AppId;
use crate::journal::Journal;
use crate::volume::read;

/// The pause before each attempt. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long an attempt retries. It is short, so that a switch that cannot finish does not lock out requests.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs one task for each unfinished switch, until it is dropped.
pub(crate) async fn resume_interrupted(admin: Client, journal: Journal) {
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let informers = Informers::new(admin.client(), stop);
    let selector = format!("{}={}", plan::STATE, plan::SWITCHING);
    let volumes = informers.get_filtered::<PersistentVolume>(Some(&selector), None);
    let mut changes = volumes.subscribe();
    let mut tasks = HashMap::new();
    while let Some(change) = changes.next().await {
        let key = ObjectKey::of(&**change.object());
        if let Some(volume) = volumes.get_key(&key) {
            let task = retry(admin.clone(), journal.clone(), volume);
            tasks.entry(key).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(task)));
        } else {
            tasks.remove(&key);
        }
    }
}

async fn retry(admin: Client, journal: Journal, volume: Arc<PersistentVolume>) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    loop {
        backoff.sleep().await;
        let Err(error) = attempt(admin.clone(), &journal, &volume).await else { return };
        tracing::warn!(volume = object::name(&volume.metadata), %error, "failed to resume a restore; retrying");
    }
}

async fn attempt(admin: Client, journal: &Journal, volume: &PersistentVolume) -> Result<(), Status> {
    let request = object::annotation(&volume.metadata, plan::REQUEST).unwrap_or_default();
    let plan::RestoreRequest { app, user } = serde_json::from_str(request).map_err(Status::internal)?;
    let id = AppId::new(plan::owner(volume).0, &app)?;
    let client = admin.as_user(user);
    let app = id.clone();
    let name = object::name(&volume.metadata).to_owned();
    let work = async move {
        match read::<PersistentVolume>(&admin, None, &name).await? {
            Some(volume) => switch::resume_volume(&client, &admin, &app, &volume, ATTEMPT_TIMEOUT).await,
            None => Ok(()),
        }
    };
    journal.exclusive(&id, Box::pin(work)).await
}
