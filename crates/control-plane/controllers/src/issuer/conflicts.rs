//! Follows the owners of hosts: reports the Ingresses that name another namespace's host, and wakes the issuers
//! when a host changes hands. Each pass reads all routes, so passes are spaced out.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use coracle_client::events::{Recorder, Type};
use coracle_client::{Informers, ObjectKey};
use coracle_gateway_informers::{changes, changes_routes, host_owners, watch_when_used};
use coracle_host_ownership::claims;
use coracle_host_ownership::owners::HostOwners;
use coracle_host_ownership::served::is_served;
use coracle_objects::gateway::tls_field_path;
use coracle_objects::object;
use futures::stream::{StreamExt as _, select_all};
use k8s_openapi::api::core::v1::ObjectReference;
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
            for (field_path, message) in conflicts_by_entry(ingress, &owners) {
                let key = (ObjectKey::of(&**ingress), ingress.metadata.uid.clone(), field_path.clone());
                if before.get(&key) != Some(&message) {
                    let regarding = ObjectReference { field_path, ..object::reference(&**ingress) };
                    recorder.event(&regarding, Type::Warning, "HostConflict", &message);
                }
                reported.insert(key, message);
            }
        }
        if owners != previous {
            previous = owners;
            changed.send_replace(());
        }
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// The first conflict of each `tls` entry by its field path, and under `None` the first that concerns no entry.
fn conflicts_by_entry(ingress: &Ingress, owners: &HostOwners) -> BTreeMap<Option<String>, String> {
    let mut messages = BTreeMap::new();
    for conflict in claims::conflicts(ingress, owners) {
        let mut entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let entry = entries.find(|tls| tls.hosts.iter().flatten().any(|host| *host == conflict.name));
        let field_path = entry.and_then(|tls| tls.secret_name.as_deref()).map(tls_field_path);
        messages.entry(field_path).or_insert(conflict.message);
    }
    messages
}
