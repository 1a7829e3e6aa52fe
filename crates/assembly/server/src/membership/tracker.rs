//! Follows membership changes: records the other servers in `server.json`, and deletes what removed servers
//! leave behind in the store.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use coracle_key_rotation::encryption::{STATUS_PREFIX, status_key};
use coracle_store::{
    DeleteRequest, Embedded, Error, KeyRange, Kv as _, MemberInfo, Op, RangeRequest, TxnRequest,
};
use coracle_upgrade_types::{MACHINE_UPGRADES, MachineId};
use tokio_util::sync::CancellationToken;

use super::address::{claim_owners, release_address};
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
    let mut keys = vec![status_key(removed.id)];
    // A replacement with the same name uses the same MachineUpgrade.
    if store.members().iter().all(|member| member.id == removed.id || member.name != removed.name) {
        keys.push(upgrade_status_key(&removed.name));
    }
    delete(store, keys).await
}

/// Deletes what all other servers have left behind if this server, `name`, is the only member, as it is after a reset
/// or a restore. Must be called before other servers can join.
///
/// # Errors
/// If the store fails.
pub(crate) async fn clean_up_if_sole_member(store: &Embedded, name: &str) -> Result<()> {
    if store.members().len() != 1 {
        return Ok(());
    }
    let id = store.member_id();
    for owner in claim_owners(store).await?.into_iter().filter(|owner| *owner != format!("{id:x}")) {
        release_address(store, &owner).await?;
    }
    for (prefix, own) in
        [(STATUS_PREFIX.to_owned(), status_key(id)), (upgrade_status_key(""), upgrade_status_key(name))]
    {
        let found = store.range(RangeRequest::new(KeyRange::prefix(prefix))).await?.kvs;
        let keys = found.iter().map(|stored| String::from_utf8_lossy(&stored.key).into_owned());
        delete(store, keys.filter(|key| *key != own).collect()).await?;
    }
    Ok(())
}

/// The store key of a server's MachineUpgrade.
fn upgrade_status_key(server: &str) -> String {
    let prefix = coracle_apiserver::key_prefix(coracle_upgrade_types::GROUP, MACHINE_UPGRADES);
    format!("{prefix}{}", MachineId::Server(server).object_name())
}

async fn delete(store: &Embedded, keys: Vec<String>) -> Result<(), Error> {
    if keys.is_empty() {
        return Ok(());
    }
    let delete = |key: String| Op::Delete(DeleteRequest { range: KeyRange::Key(key.into()), prev_kv: false });
    let success = keys.into_iter().map(delete).collect();
    store.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use coracle_store::{EmbeddedConfig, PutRequest};

    use super::super::address::claim_address;
    use super::*;

    #[tokio::test]
    async fn sole_member_deletes_the_state_of_former_servers() {
        let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let id = store.member_id();
        for (id, name) in [(id, "own"), (id + 1, "former")] {
            claim_address(&*store, &format!("{id:x}")).await.unwrap();
            let puts =
                [status_key(id), upgrade_status_key(name)].map(|key| Op::Put(PutRequest::new(key, "")));
            store.txn(TxnRequest { success: puts.into(), ..TxnRequest::default() }).await.unwrap();
        }
        clean_up_if_sole_member(&store, "own").await.unwrap();
        let left = store.range(RangeRequest::new(KeyRange::prefix("/"))).await.unwrap().kvs;
        let left: Vec<_> = left.iter().map(|stored| String::from_utf8_lossy(&stored.key)).collect();
        assert_eq!(left, ["/coracle/fabric/10.127.255.1", &status_key(id), &upgrade_status_key("own")]);
        store.shutdown().await;
    }
}
