//! The Run controller: gives each unfinished Run a `driver`, and deletes expired Runs and the pods that no pool will use.
//!
//! It does not use the shared controller driver, because an attempt is a stream that lasts up to a day, not a write.

mod driver;
mod plan;
mod restore;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_apps_types::{Run, runner};
use coracle_client::driver::Queue;
use coracle_client::{Delta, ObjectKey};
use coracle_objects::object;
use jiff::Timestamp;
use kube::api::{DeleteParams, Preconditions};
use tokio::task::JoinSet;

use self::plan::Expiry;
use self::restore::LastRestore;
use crate::requests::{is_rejection, to_status};
use crate::service::Service;

/// The Runs that are being deleted at a time.
const DELETIONS_MAX: usize = 128;
/// The shortest pause between two rounds of deletions, so that they share their writes to disk.
const DELETION_PERIOD: Duration = Duration::from_millis(50);
/// The longest pause before a deadline is checked again, in case the clock jumps.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause after a failed deletion.
const DELETION_RETRY: Duration = Duration::from_secs(5);
/// How long a runner pod may be pending. A pool that still needs it creates another.
const PENDING_MAX: Duration = Duration::from_secs(600);

/// Runs until it is dropped.
pub(crate) async fn run(service: Arc<Service>) {
    let restore = LastRestore::read(&service.client).await;
    tokio::join!(drive_runs(&service, restore), expire_runs(&service), delete_pods(&service, restore));
}

async fn drive_runs(service: &Arc<Service>, restore: LastRestore) {
    let mut changes = service.runs.clone().filtered(|run| !run.is_finished()).subscribe();
    let mut drivers = JoinSet::new();
    let mut driven = HashSet::new();
    loop {
        tokio::select! {
            change = changes.next() => match change {
                None => return,
                Some(Delta::Deleted(_)) => {}
                Some(change) => {
                    let run = Arc::clone(change.object());
                    let uid = object::uid(&run.metadata).to_owned();
                    if driven.insert(uid.clone()) {
                        let is_restored = restore.has_restored(&run.metadata);
                        let driver = Box::pin(driver::drive(Arc::clone(service), run, is_restored));
                        drivers.spawn(async move {
                            driver.await;
                            uid
                        });
                    }
                }
            },
            Some(Ok(uid)) = drivers.join_next() => {
                driven.remove(&uid);
            }
        }
    }
}

async fn expire_runs(service: &Arc<Service>) {
    let mut changes = service.runs.clone().filtered(Run::is_finished).subscribe();
    let mut expiry = Expiry::default();
    let mut deletions = JoinSet::new();
    loop {
        while let Some(change) = changes.try_next() {
            apply(&mut expiry, &change);
        }
        while let Some(run) = expiry.pop_due(Timestamp::now()) {
            while deletions.len() >= DELETIONS_MAX {
                deletions.join_next().await;
            }
            deletions.spawn(delete_run(Arc::clone(service), run));
        }
        tokio::time::sleep(DELETION_PERIOD).await;
        while deletions.try_join_next().is_some() {}

        let pause = expiry.next_deadline().map(time_until);
        tokio::select! {
            change = changes.next() => match change {
                Some(change) => apply(&mut expiry, &change),
                None => return,
            },
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

fn apply(expiry: &mut Expiry, change: &Delta<Run>) {
    if let Some(old) = change.old() {
        expiry.remove(old);
    }
    if !matches!(change, Delta::Deleted(_)) {
        expiry.add(change.object());
    }
}

async fn delete_run(service: Arc<Service>, run: Arc<Run>) {
    let preconditions = Preconditions { uid: run.metadata.uid.clone(), resource_version: None };
    let options = DeleteParams::background().preconditions(preconditions);
    while let Err(status) =
        service.api(&run).delete(object::name(&run.metadata), &options).await.map_err(to_status)
    {
        if [404, 409].contains(&status.code) {
            return;
        }
        tracing::warn!(run = %ObjectKey::of(&*run), error = status.message, "failed to delete an expired run");
        // A webhook that protects some Runs must not stop the deletion of the others.
        if is_rejection(&status) {
            return;
        }
        tokio::time::sleep(DELETION_RETRY).await;
    }
}

async fn delete_pods(service: &Service, restore: LastRestore) {
    let pods = service.pools.pods().clone().filtered(|pod| runner::is_runner(&pod.metadata));
    let mut changes = pods.subscribe();
    let pending = Queue::<ObjectKey>::new();
    loop {
        let key = tokio::select! {
            change = changes.next() => match change {
                None => return,
                Some(Delta::Deleted(_)) => continue,
                Some(change) => {
                    let pod = change.object();
                    if object::phase(pod) == "Pending" {
                        pending.add_batched(ObjectKey::of(&**pod), PENDING_MAX);
                    }
                    // A pod from a backup may be executing a run that the restore has lost.
                    let key = ObjectKey::of(&**pod);
                    let is_stray = restore.has_restored(&pod.metadata) && !has_attempt(service, &key);
                    if !(object::is_finished(pod) || is_stray) || object::is_deleting(&pod.metadata) {
                        continue;
                    }
                    key
                }
            },
            Some(key) = pending.next() => {
                pending.done(&key);
                if pods.get_key(&key).is_none_or(|pod| object::phase(&pod) != "Pending") {
                    continue;
                }
                key
            }
        };
        service.pools.delete(&key.namespace, &key.name);
    }
}

/// Whether the attempt of a Run names the pod.
fn has_attempt(service: &Service, pod: &ObjectKey) -> bool {
    let runs = service.runs.list_in(&pod.namespace);
    runs.iter().filter_map(|run| run.status.attempt.as_ref()).any(|attempt| attempt.pod == pod.name)
}

fn time_until(time: Timestamp) -> Duration {
    Duration::try_from(Timestamp::now().duration_until(time)).unwrap_or_default().min(PAUSE_MAX)
}
