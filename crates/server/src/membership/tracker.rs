//! Follows membership changes: records the other servers in `master.json`, and deletes what removed servers
//! leave behind in the store.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use coracle_store::{DeleteRequest, Embedded, Error, KeyRange, Kv as _, MemberInfo, Op, TxnRequest};
use tokio_util::sync::CancellationToken;

use super::address::release_address;
use super::record::MemberRecord;

/// How often the membership is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of recorded addresses. The oldest are dropped.
const ADDRESSES_MAX: usize = 8;

/// The task that follows the membership.
pub(crate) struct MemberTracker {
    store: Arc<Embedded>,
    /// The data directory; `None` if nothing is persisted.
    dir: Option<PathBuf>,
    record: MemberRecord,
    own_address: SocketAddr,
    members: Vec<MemberInfo>,
}

impl MemberTracker {
    /// Creates the tracker of a voter whose API is at `own_address`, and updates the record once.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub(crate) async fn start(
        store: Arc<Embedded>,
        dir: Option<PathBuf>,
        record: MemberRecord,
        own_address: SocketAddr,
    ) -> Result<Self> {
        let mut tracker = Self { members: store.members(), store, dir, record, own_address };
        tracker.update_record().await?;
        Ok(tracker)
    }

    pub(crate) async fn run(mut self, shutdown: CancellationToken) -> Result<(), Infallible> {
        let tracking = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                if let Err(error) = self.update_record().await.and(self.clean_up().await) {
                    tracing::debug!("failed to track server membership: {error:#}");
                }
            }
        };
        shutdown.run_until_cancelled(tracking).await;
        Ok(())
    }

    async fn update_record(&mut self) -> Result<()> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let mut other_servers = Vec::new();
        if self.store.members().len() > 1 {
            // Without a quorum, the recorded addresses are the best there are.
            let live = coracle_apiserver::servers(&*self.store).await.unwrap_or_default();
            other_servers.clone_from(&self.record.other_servers);
            for address in live.into_iter().filter(|address| *address != self.own_address) {
                if !other_servers.contains(&address) {
                    other_servers.insert(0, address);
                }
            }
            other_servers.truncate(ADDRESSES_MAX);
        }
        let record = MemberRecord { other_servers, catching_up: false, ..self.record.clone() };
        if record != self.record {
            record.save(dir)?;
            self.record = record;
        }
        Ok(())
    }

    /// Cleans up after members that were removed through another server or through the etcd API.
    async fn clean_up(&mut self) -> Result<()> {
        let members = self.store.members();
        for gone in self.members.iter().filter(|old| members.iter().all(|member| member.id != old.id)) {
            clean_up_after(&self.store, gone).await?;
        }
        self.members = members;
        Ok(())
    }
}

/// Deletes a removed member's cluster network address, encryption key status and upgrade status. Idempotent.
///
/// # Errors
/// If the store fails.
pub(super) async fn clean_up_after(store: &Embedded, removed: &MemberInfo) -> Result<(), Error> {
    release_address(store, &format!("{:x}", removed.id)).await?;
    let mut keys = vec![crate::encryption::status_key(removed.id)];
    // A replacement with the same name uses the same ConfigMap.
    if store.members().iter().all(|member| member.id == removed.id || member.name != removed.name) {
        let (namespace, name) = coracle_upgrade::server_config_map(&removed.name);
        keys.push(format!("{}{namespace}/{name}", coracle_apiserver::key_prefix("", "configmaps")));
    }
    let delete = |key: String| Op::Delete(DeleteRequest { range: KeyRange::Key(key.into()), prev_kv: false });
    store
        .txn(TxnRequest { success: keys.into_iter().map(delete).collect(), ..TxnRequest::default() })
        .await?;
    Ok(())
}
