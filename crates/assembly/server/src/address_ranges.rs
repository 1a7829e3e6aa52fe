//! Stores the cluster's address ranges at its first start, and serves them to nodes. Because they are in the store,
//! joining servers, backups and snapshots have them too.

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::{Extension, key_prefix};
use coracle_hint::WithHint as _;
use coracle_objects::address_ranges::AddressRanges;
use coracle_store::{
    Compare, CompareResult, CompareTarget, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest,
};
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::overrides::Overrides;

const KEY: &str = "/coracle/address-ranges";

/// Returns the cluster's ranges, after storing the requested ones if it has none.
///
/// # Errors
/// If the store fails or has Services but no ranges, or the requested ranges are invalid or differ from the stored ones.
pub(crate) async fn load_or_store(kv: &dyn Kv, overrides: &Overrides) -> Result<AddressRanges> {
    let defaults = AddressRanges::default();
    match overrides.service_ranges.map(|ranges| ranges.primary()) {
        Some(IpNet::V4(services)) if overrides.has_nodes => return Ok(defaults.with(None, Some(services))?),
        Some(_) => return Ok(defaults),
        None => {}
    }
    let what = "failed to determine the cluster's address ranges";
    let requested = |base: AddressRanges| base.with(overrides.cluster_cidr, overrides.service_cidr);
    let key = || KeyRange::Key(KEY.into());
    let service = KeyRange::Key(api_service_key().into());
    // Read this first, because another server may be storing the ranges and then creating the Service.
    let is_new = kv.range(RangeRequest::new(service)).await.context(what)?.kvs.is_empty();
    loop {
        if let Some(entry) = kv.range(RangeRequest::new(key())).await.context(what)?.kvs.first() {
            let stored: AddressRanges = serde_json::from_slice(&entry.value).context(what)?;
            ensure!(
                requested(stored)? == stored,
                anyhow!("failed to change the address ranges: the cluster was created with {stored}")
                    .hint("omit these flags, or create a new cluster")
            );
            return Ok(stored);
        }
        ensure!(
            is_new,
            anyhow!("{what}: the store has Services but no record of their range")
                .hint("use the coracle binary that created the cluster, or create a new cluster")
        );
        let ranges = requested(defaults)?;
        let absent =
            Compare { range: key(), result: CompareResult::Equal, target: CompareTarget::CreateRevision(0) };
        let put = Op::Put(PutRequest::new(KEY.to_owned(), serde_json::to_string(&ranges)?));
        kv.txn(TxnRequest { compare: vec![absent], success: vec![put], failure: Vec::new() })
            .await
            .context(what)?;
    }
}

/// The key of the Service that every cluster has after its first start.
fn api_service_key() -> String {
    format!("{}default/kubernetes", key_prefix("", "services"))
}

/// The endpoint from which nodes and standalone controller managers read the ranges.
pub(crate) struct AddressRangesApi(pub(crate) AddressRanges);

impl Extension for AddressRangesApi {
    fn path(&self) -> &str {
        coracle_bootstrap::address_ranges::PATH
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        _: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        let response = (method == Method::GET).then(|| (StatusCode::OK, json!(self.0)));
        Box::pin(std::future::ready(response.ok_or_else(Status::method_unknown)))
    }
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig};

    use super::*;

    #[tokio::test]
    async fn existing_cluster_never_gets_new_address_ranges() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let success = vec![Op::Put(PutRequest::new(api_service_key(), "{}"))];
        store.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        load_or_store(&*store, &Overrides::default()).await.unwrap_err();
        store.shutdown().await;
    }

    #[tokio::test]
    async fn first_start_fixes_address_ranges() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let first = "172.20.0.0/16";
        for (flag, expected) in
            [("127.0.0.0/8", ""), (first, first), ("", first), ("172.21.0.0/16", ""), (first, first)]
        {
            let overrides = Overrides { cluster_cidr: flag.parse().ok(), ..Overrides::default() };
            let pods = load_or_store(&*store, &overrides).await.map(|ranges| ranges.pods.to_string());
            assert_eq!(pods.unwrap_or_default(), expected, "{flag}");
        }
        store.shutdown().await;
    }
}
