//! Namespace reset, for tests: deletes its objects directly, without admission, finalizers or grace periods.
//! The default objects stay, so that the next test can create pods without waiting.

use std::collections::BTreeMap;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_store::{DeleteRequest, KeyRange, Op, TXN_OPS_MAX, TxnRequest};

use crate::registry::Registry;
use crate::registry::guaranteed_update::ATTEMPTS_MAX;
use crate::storage::key::prefix;
use crate::storage::{self, Codec as _, StorageError, TxnOutcome};

impl Registry {
    /// Empties a namespace.
    pub(crate) async fn reset_namespace(&self, namespace: &str) -> Result<(), Status> {
        if namespace.starts_with("kube-") || namespace.starts_with("coracle-") {
            return Err(Status::bad_request(format!("namespace {namespace} is the cluster's own")));
        }
        self.0.lister.get_latest("", "namespaces", "", namespace).await?;
        self.remove_services(namespace).await?;
        let index = self.resources();
        let rows = index.rows().filter(|row| row.resource.is_namespaced() && row.resource.is_stored());
        let kinds = rows.map(|row| (prefix(&row.stored.group, &row.stored.plural), &row.stored));
        let mut kinds: BTreeMap<_, _> = kinds.collect();
        kinds.remove(&prefix("", "services"));
        // Delete pods last, so that controllers see the owners' deletion first.
        let pods = kinds.remove_entry(&prefix("", "pods"));
        let deletions = |(prefix, kind): (String, &std::sync::Arc<crate::resources::StoredKind>)| {
            delete_all_except(
                &format!("{prefix}{namespace}/"),
                preserved_name(&kind.group, &kind.plural, namespace),
            )
        };
        let others: Vec<Op> = kinds.into_iter().flat_map(deletions).collect();
        let pods: Vec<Op> = pods.into_iter().flat_map(deletions).collect();
        for batch in others.chunks(TXN_OPS_MAX).chain([&*pods]) {
            let request = TxnRequest { success: batch.to_vec(), ..TxnRequest::default() };
            let done = self.0.storage.kv.txn(request).await.map_err(StorageError::from)?;
            self.0.storage.wait_for_cache(done.revision).await;
        }
        Ok(())
    }

    /// Deletes Services one by one, to release their IPs and ports.
    async fn remove_services(&self, namespace: &str) -> Result<(), Status> {
        let index = self.resources();
        let Some(row) = index.find_storage_version("", "services") else { return Ok(()) };
        let services = self.0.lister.list_latest_in("", "services", namespace).await?;
        for service in
            services.iter().filter(|it| preserved_name("", "services", namespace) != Some(it.name()))
        {
            let key = row.key(namespace, service.name())?;
            let mut found = storage::get(&*self.0.storage.kv, key.bytes()).await?;
            for _ in 0..ATTEMPTS_MAX {
                let Some(current) = found.take() else { break };
                let before = row.stored.decode(&current)?.0.value()?;
                if let TxnOutcome::Conflict(newer) =
                    self.delete_if_unchanged(row, &key, current.mod_revision, &before).await?
                {
                    found = newer;
                }
            }
            if found.is_some() {
                return Err(Status::modified("", "services", service.name()));
            }
        }
        Ok(())
    }
}

/// The name of a kind's default object, which a reset preserves.
fn preserved_name(group: &str, plural: &str, namespace: &str) -> Option<&'static str> {
    match (group, plural) {
        ("", "serviceaccounts") => Some("default"),
        ("", "configmaps") => Some("kube-root-ca.crt"),
        ("", "services" | "endpoints") | ("discovery.k8s.io", "endpointslices") if namespace == "default" => {
            Some("kubernetes")
        }
        _ => None,
    }
}

/// Builds deletes for all keys under `prefix`, which ends with a slash, except `name`.
fn delete_all_except(prefix: &str, name: Option<&str>) -> Vec<Op> {
    let key = |rest: &str| Bytes::from(format!("{prefix}{rest}"));
    // The character after the slash.
    let end = Bytes::from(format!("{}0", prefix.trim_end_matches('/')));
    let ranges = match name {
        None => vec![KeyRange::Range(key(""), end)],
        Some(name) => {
            vec![KeyRange::Range(key(""), key(name)), KeyRange::Range(key(&format!("{name}\0")), end)]
        }
    };
    ranges.into_iter().map(|range| Op::Delete(DeleteRequest { range, prev_kv: false })).collect()
}
