//! Follows the owners of hosts: reports the Ingresses that name another namespace's host, and wakes the issuers
//! when a host changes hands. Each pass reads all routes, so passes are spaced out, and a new
//! Ingress whose hosts no other namespace wants needs none.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use coracle_client::events::{Recorder, Type};
use coracle_client::{Delta, Informer, Informers, ObjectKey};
use coracle_host_ownership::owners::HostOwners;
use coracle_host_ownership::served::is_served;
use coracle_host_ownership::{claims, index};
use coracle_network_client::gateway_informers::{
    changes, changes_routes, host_owners, is_used, watch_when_used,
};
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
    ingresses.add_index(index::BY_HOST, index::keys);
    let mut ingress_changes = ingresses.subscribe();
    let mut wakes = select_all([
        changes(&classes, |_| true),
        watch_when_used(client.clone(), informers.clone()).map(drop).boxed(),
    ]);
    // `None` if the owners have changed since the last pass.
    let mut previous = Some(HostOwners::default());
    let mut reported = HashMap::new();
    loop {
        tokio::select! {
            Some(()) = wakes.next() => {}
            change = ingress_changes.next() => {
                let Some(change) = change else { return };
                if !changes_routes(&change) {
                    continue;
                }
                if let Delta::Added(ingress) = &change
                    && !is_used(&client, &informers).await
                    && is_uncontested(ingress, &ingresses, &classes)
                {
                    previous = None;
                    continue;
                }
            }
        }
        while ingress_changes.try_next().is_some() {}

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
        if previous.as_ref() != Some(&owners) {
            previous = Some(owners);
            changed.send_replace(());
        }
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// Whether an Ingress neither has a conflict nor causes one, in a cluster where only Ingresses claim hosts.
fn is_uncontested(
    ingress: &Ingress,
    ingresses: &Informer<Ingress>,
    classes: &Informer<IngressClass>,
) -> bool {
    let hosts = index::hosts(ingress);
    if !hosts.iter().all(|host| index::is_exact(host)) {
        return false;
    }
    let rivals = ingresses.by_index_keys(index::BY_HOST, &index::owner_keys(&hosts));
    let owners = claims::host_owners(&rivals, &classes.list(), Vec::new());
    rivals.iter().all(|rival| claims::conflicts(rival, &owners).is_empty())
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
