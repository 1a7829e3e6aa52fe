//! The format of the cluster's data, the stage that each server has reached, and the work that remains, as keys in the
//! store.
//!
//! A stage is attached to a lease, so that it does not outlive a server that returns to the previous version.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Error, KeyRange, Kv, Op, PutRequest, RangeRequest,
    TxnRequest,
};
use coracle_util::datadir::{FORMAT, OLDEST_FORMAT};

/// Holds the format in decimal. Format 2 has no such key.
const FORMAT_KEY: &str = "/coracle/format";
/// Exists from the time at which the format is recorded until no run is a Job of format 2.
const OLD_RUNS_KEY: &str = "/coracle/migrations/runs";
/// How long a stage outlives its server.
const STAGE_TTL_S: i64 = 30;

/// How far a server has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It runs this version, and has passed its trial.
    Ready,
    /// The previous version rejects its data directory.
    Committed,
}

impl Stage {
    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Committed => "committed",
        }
    }
}

/// Reads the format of the cluster's data.
///
/// # Errors
/// If the store fails, or the value is not a number.
pub async fn stored_format(kv: &dyn Kv) -> Result<u32> {
    let what = "failed to read the format of the cluster's data";
    let found = kv.range(RangeRequest::new(KeyRange::Key(FORMAT_KEY.into()))).await.context(what)?;
    let Some(entry) = found.kvs.first() else { return Ok(OLDEST_FORMAT) };
    String::from_utf8_lossy(&entry.value).parse().context(what)
}

/// Returns the stored format, after giving a store that no API server has used the current one.
pub(crate) async fn initialize_format(kv: &dyn Kv) -> Result<u32> {
    let namespaces = KeyRange::prefix(coracle_apiserver::namespace_key_prefix());
    let request = RangeRequest { limit: 1, ..RangeRequest::new(namespaces) };
    // Read this first, because another server may be storing the format and then creating the namespaces.
    let is_new = kv.range(request).await.context("failed to list the namespaces")?.kvs.is_empty();
    if is_new {
        let range = KeyRange::Key(FORMAT_KEY.into());
        let absent =
            Compare { range, result: CompareResult::Equal, target: CompareTarget::CreateRevision(0) };
        let request = TxnRequest { compare: vec![absent], success: vec![put_format()], failure: Vec::new() };
        kv.txn(request).await.context("failed to store the format of the cluster's data")?;
    }
    stored_format(kv).await
}

/// The operation that records the current format.
pub(crate) fn put_format() -> Op {
    Op::Put(PutRequest::new(FORMAT_KEY, FORMAT.to_string()))
}

/// The operation that records that runs remain to be converted.
pub(crate) fn put_old_runs() -> Op {
    Op::Put(PutRequest::new(OLD_RUNS_KEY, "true"))
}

/// Reads whether runs remain to be converted.
pub(crate) async fn has_old_runs(kv: &dyn Kv) -> Result<bool, Error> {
    let found = kv.range(RangeRequest::new(KeyRange::Key(OLD_RUNS_KEY.into()))).await?;
    Ok(!found.kvs.is_empty())
}

/// Records that all runs have been converted.
pub(crate) async fn delete_old_runs(kv: &dyn Kv) -> Result<(), Error> {
    let delete = Op::Delete(DeleteRequest { range: KeyRange::Key(OLD_RUNS_KEY.into()), prev_kv: false });
    kv.txn(TxnRequest { success: vec![delete], ..TxnRequest::default() }).await.map(drop)
}

fn stages_prefix() -> String {
    format!("/coracle/migrations/{FORMAT}/")
}

/// Reads the stages of the running servers, by their IDs.
pub(crate) async fn stages(kv: &dyn Kv) -> Result<HashMap<String, Stage>, Error> {
    let prefix = stages_prefix();
    let found = kv.range(RangeRequest::new(KeyRange::prefix(prefix.clone()))).await?;
    let stages = found.kvs.iter().filter_map(|entry| {
        let id = String::from_utf8_lossy(entry.key.strip_prefix(prefix.as_bytes())?).into_owned();
        let stage = [Stage::Ready, Stage::Committed].into_iter().find(|stage| entry.value == stage.name())?;
        Some((id, stage))
    });
    Ok(stages.collect())
}

/// The stage that this server has published.
#[derive(Default)]
pub(crate) struct Publication(Option<(i64, Stage)>);

impl Publication {
    /// Publishes the stage of the server `id`, or renews it. Call this well within [`STAGE_TTL_S`].
    pub(crate) async fn set(&mut self, kv: &dyn Kv, id: &str, stage: Stage) -> Result<(), Error> {
        if let Some((lease, _)) = self.0.filter(|(_, published)| *published == stage) {
            match kv.lease_keep_alive(lease).await {
                Err(Error::LeaseNotFound) => {}
                renewed => return renewed.map(drop),
            }
        }
        let lease = kv.lease_grant(0, STAGE_TTL_S).await?.id;
        let put = PutRequest { lease, ..PutRequest::new(format!("{}{id}", stages_prefix()), stage.name()) };
        kv.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }).await?;
        self.0 = Some((lease, stage));
        Ok(())
    }

    /// Withdraws the stage. If that fails, it expires.
    pub(crate) async fn withdraw(&mut self, kv: &dyn Kv) {
        if let Some((lease, _)) = self.0.take()
            && let Err(error) = kv.lease_revoke(lease).await
        {
            tracing::debug!(%error, "failed to withdraw the migration stage");
        }
    }
}
