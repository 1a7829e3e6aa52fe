//! Allocates each server's address on the cluster network.
//!
//! Until it is removed, each server claims an address from [`SERVER_CIDR`] in the store, under an owner name that is
//! stable across restarts. A cluster's first server gets the first address.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_objects::cluster_defaults::SERVER_CIDR;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, Kv, Op, PutRequest, RangeRequest,
    TxnRequest,
};

/// Maximum number of servers, limited by the last octet.
const SERVERS_MAX: u8 = 254;
pub(crate) const PREFIX: &str = "/coracle/fabric/";

/// The address that belongs to `owner`; claims the first free one if it has none.
///
/// # Errors
/// If the store fails, or every address is claimed.
pub(crate) async fn claim_address(kv: &dyn Kv, owner: &str) -> Result<Ipv4Addr> {
    let what = "failed to allocate a cluster network address for this server";
    let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await.context(what)?;
    let mine = found.kvs.iter().find(|claim| claim.value == owner.as_bytes());
    if let Some(ip) = mine.and_then(|claim| ip_of(&claim.key)) {
        return Ok(ip);
    }
    let taken: Vec<Ipv4Addr> = found.kvs.iter().filter_map(|claim| ip_of(&claim.key)).collect();
    let [a, b, c, _] = SERVER_CIDR.network().octets();
    for ip in (1..=SERVERS_MAX).map(|n| Ipv4Addr::new(a, b, c, n)).filter(|ip| !taken.contains(ip)) {
        let key = format!("{PREFIX}{ip}");
        let free = Compare {
            range: KeyRange::Key(key.clone().into()),
            result: CompareResult::Equal,
            target: CompareTarget::CreateRevision(0),
        };
        let put = Op::Put(PutRequest::new(key, owner.to_owned()));
        let request = TxnRequest { compare: vec![free], success: vec![put], failure: Vec::new() };
        // The transaction fails if another server claimed the address first.
        if kv.txn(request).await.context(what)?.succeeded {
            return Ok(ip);
        }
    }
    bail!(
        anyhow!("all server addresses are allocated")
            .hint(format!("delete the store keys of removed servers under {PREFIX}"))
    )
}

/// The owners of all claims, which are the servers that have ever started.
///
/// # Errors
/// If the store fails.
pub(crate) async fn claim_owners(kv: &dyn Kv) -> Result<Vec<String>> {
    let claims = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?.kvs;
    Ok(claims.iter().map(|claim| String::from_utf8_lossy(&claim.value).into_owned()).collect())
}

/// Frees the address that belongs to `owner`, if any.
///
/// # Errors
/// If the store fails.
pub(super) async fn release_address(kv: &dyn Kv, owner: &str) -> Result<(), coracle_store::Error> {
    let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?;
    for claim in found.kvs.into_iter().filter(|claim| claim.value == owner.as_bytes()) {
        // Another server may have freed the address already, and a new one claimed it.
        let unchanged = Compare::unchanged(claim.key.clone(), claim.mod_revision);
        let delete = Op::Delete(DeleteRequest { range: KeyRange::Key(claim.key), prev_kv: false });
        kv.txn(TxnRequest { compare: vec![unchanged], success: vec![delete], failure: Vec::new() }).await?;
    }
    Ok(())
}

fn ip_of(key: &[u8]) -> Option<Ipv4Addr> {
    std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_store::{Embedded, EmbeddedConfig};

    #[tokio::test]
    async fn server_addresses_are_stable_and_unique() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let first = claim_address(&*store, "a").await.unwrap();
        assert_eq!(first, Ipv4Addr::new(10, 127, 255, 1));
        assert_eq!(claim_address(&*store, "b").await.unwrap(), Ipv4Addr::new(10, 127, 255, 2));
        assert_eq!(claim_address(&*store, "a").await.unwrap(), first);
        store.shutdown().await;
    }
}
