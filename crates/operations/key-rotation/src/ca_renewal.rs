//! Renews CA certificates when a server starts, and shares them through the store so that all servers publish the
//! same ones.
//!
//! The store is written before the files. After a power loss in between, the next start updates the files.

use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_pki::{Pki, RenewedCas};
use coracle_store::{KeyRange, Kv, PutRequest, RangeRequest, TxnRequest};
use k8s_openapi::jiff::Timestamp;

/// The store key of the [`RenewedCas`], as PEM. It is absent before the first renewal.
const KEY: &str = "/coracle/pki/renewed-cas";

/// Renews the CAs that are due, and saves the cluster's latest CA certificates in `pki_dir`. Returns whether the
/// files have changed, in which case the server must load them again.
///
/// # Errors
/// If the store cannot be read, or a file cannot be written.
pub async fn apply(kv: &dyn Kv, pki: &Pki, pki_dir: &Path) -> Result<bool> {
    let (mut renewed, revision) = read(kv).await?;
    if renewed.renew_due(pki, Timestamp::now().as_second()).context("failed to renew the CA certificates")? {
        let put = PutRequest::new(KEY, renewed.to_pem());
        let request = TxnRequest::put_if_unchanged(put, revision);
        // A server must be able to start when the store is over its quota.
        if let Err(error) = kv.txn(request).await {
            tracing::warn!(%error, "failed to store the renewed CA certificates");
        }
        // Another server may have renewed them first.
        renewed = read(kv).await?.0;
    }
    let Some(keys) = renewed.apply(pki) else { return Ok(false) };
    Pki::import(pki_dir, &keys)?;
    tracing::info!("renewed CA certificates");
    Ok(true)
}

/// Returns the renewed certificates and the revision at which they were written, which is 0 if there are none.
pub(crate) async fn read(kv: &dyn Kv) -> Result<(RenewedCas, i64)> {
    let found = kv.range(RangeRequest::new(KeyRange::Key(KEY.into()))).await;
    let stored = found.context("failed to read the renewed CA certificates")?.kvs.pop();
    Ok(stored.map(|entry| (RenewedCas::from_pem(&entry.value), entry.mod_revision)).unwrap_or_default())
}
