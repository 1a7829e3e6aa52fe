//! Follows the owners of hosts: reports the Ingresses that name another namespace's host, and wakes the issuers
//! when a host changes hands. Each pass reads all routes, so passes are spaced out.

use std::collections::HashMap;
use std::time::Duration;

use coracle_client::events::{Recorder, Type};
use coracle_client::{Informers, ObjectKey};
use coracle_gateway_informers::{changes, changes_routes, host_owners, watch_when_used};
use coracle_host_ownership::claims;
use coracle_host_ownership::owners::HostOwners;
use coracle_host_ownership::served::is_served;
use coracle_objects::object;
use futures::stream::{StreamExt as _, select_all};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use tokio::sync::watch;

/// The minimum time between passes.
const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the informers end.
pub(super) async fn run(
    client: kube::Client,
    informers: Informers,
    recorder: Recorder,
    changed: watch::Sender<()>,
) {
    let ingresses = informers.get::<Ingress>();
    let classes = informers.get::<IngressClass>();
    let mut wakes = select_all([
        changes(&ingresses, changes_routes),
        changes(&classes, |_| true),
        watch_when_used(client.clone(), informers.clone()).map(drop).boxed(),
    ]);
    let mut previous = HostOwners::default();
    let mut reported = HashMap::new();
    while wakes.next().await.is_some() {
        let owners = host_owners(&client, &informers).await;
        let classes = classes.list();
        let before = std::mem::take(&mut reported);
        for ingress in ingresses.list().iter().filter(|ingress| is_served(ingress, &classes)) {
            let Some(message) = claims::conflict(ingress, &owners) else { continue };
            let key = (ObjectKey::of(&**ingress), ingress.metadata.uid.clone());
            if before.get(&key) != Some(&message) {
                recorder.event(&object::reference(&**ingress), Type::Warning, "HostConflict", &message);
            }
            reported.insert(key, message);
        }
        if owners != previous {
            previous = owners;
            changed.send_replace(());
        }
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}
