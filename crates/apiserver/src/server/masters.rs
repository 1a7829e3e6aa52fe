//! Which masters serve the API, and what `default/kubernetes` says of them.
//!
//! Each master keeps a record of where it serves in the store, on a lease, as kube-apiserver's
//! lease reconciler does: a master that stops takes its record away, one that dies loses it
//! after [`LEASE_TTL_S`]. All masters watch the records and bring the endpoints in line with
//! them; whoever is first writes, the others find nothing left to do.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_store::{Error, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest, WatchRequest};
use tokio_util::sync::CancellationToken;

use crate::registry::Registry;
use crate::server::bootstrap::Reconciler;
use crate::server::config::Config;

/// Where the records are; the rest of a key is the master's address in the fabric.
const PREFIX: &str = "/coracle/masters/";
/// How long a master that died is believed to serve, in seconds (kube-apiserver's figure).
const LEASE_TTL_S: i64 = 15;
/// How often the lease is renewed and the endpoints are looked at.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a master that stops tries to take its record away: the store may have no
/// majority any more.
const REVOKE_TIMEOUT: Duration = Duration::from_millis(500);

/// The masters: address in the fabric, and where that leads on the hosts.
pub(crate) type Masters = BTreeMap<Ipv4Addr, SocketAddr>;

/// Where the masters that serve now are reached on their hosts.
///
/// # Errors
/// Of the store.
pub async fn masters(kv: &dyn Kv) -> Result<Vec<SocketAddr>, Error> {
    let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?;
    Ok(found.kvs.iter().filter_map(|record| Some(parse(&record.key, &record.value)?.1)).collect())
}

/// This master.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Master {
    fabric_ip: Ipv4Addr,
    host: SocketAddr,
}

impl Master {
    /// The master of `config` that listens on `address`.
    pub(crate) fn new(config: &Config, address: SocketAddr) -> Self {
        let host = SocketAddr::new(config.advertise_address, address.port());
        Self { fabric_ip: config.master_fabric_ip, host }
    }

    /// Every master that serves, this one included.
    ///
    /// # Errors
    /// Of the store.
    pub(crate) async fn all(&self, kv: &dyn Kv) -> Result<Masters, Error> {
        let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?;
        let mut masters: Masters =
            found.kvs.iter().filter_map(|record| parse(&record.key, &record.value)).collect();
        masters.insert(self.fabric_ip, self.host);
        Ok(masters)
    }

    /// Keeps the record and the cluster's own objects until `shutdown`, then takes the record away.
    pub(crate) async fn run(
        self,
        config: &Config,
        kv: &dyn Kv,
        registry: &Registry,
        shutdown: &CancellationToken,
    ) {
        let mut lease = 0;
        let mut reconciler = Reconciler::new(config);
        let running = async {
            loop {
                let renewed = self.renew(kv, lease).await;
                // A full store is full at every master.
                config.kubelets.hub.set_ready(matches!(renewed, Ok(_) | Err(Error::NoSpace)));
                match renewed {
                    Ok(id) => lease = id,
                    Err(error) => tracing::warn!(%error, "the record of this master was not renewed"),
                }
                if let Err(status) = self.reconcile(config, kv, registry, &mut reconciler).await {
                    tracing::warn!(why = status.message, "the cluster's own objects are not up to date");
                }
                tokio::select! {
                    () = changed(kv) => {}
                    () = reconciler.drifted() => {}
                    () = tokio::time::sleep(INTERVAL) => {}
                }
            }
        };
        tokio::select! {
            () = running => {}
            () = shutdown.cancelled() => {}
        }
        if lease != 0
            && !matches!(tokio::time::timeout(REVOKE_TIMEOUT, kv.lease_revoke(lease)).await, Ok(Ok(())))
        {
            tracing::debug!("the record of this master is left to its lease");
        }
    }

    /// Renews the lease or, where there is none, writes the record on a new one.
    async fn renew(&self, kv: &dyn Kv, lease: i64) -> Result<i64, Error> {
        if lease != 0 {
            match kv.lease_keep_alive(lease).await {
                Err(Error::LeaseNotFound) => {}
                result => return result.map(|lease| lease.id),
            }
        }
        let lease = kv.lease_grant(0, LEASE_TTL_S).await?.id;
        let key = format!("{PREFIX}{}", self.fabric_ip);
        let put = PutRequest { lease, ..PutRequest::new(key, self.host.to_string()) };
        kv.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }).await?;
        Ok(lease)
    }

    async fn reconcile(
        &self,
        config: &Config,
        kv: &dyn Kv,
        registry: &Registry,
        reconciler: &mut Reconciler,
    ) -> Result<(), Status> {
        let masters = self.all(kv).await.map_err(Status::internal)?;
        let others: Vec<SocketAddr> = masters.values().copied().filter(|host| *host != self.host).collect();
        config.kubelets.hub.set_peers(&others);
        reconciler.reconcile(registry, &masters).await
    }
}

/// Waits until a record changes; for ever, where that cannot be watched.
async fn changed(kv: &dyn Kv) {
    let request = WatchRequest::new(KeyRange::prefix(PREFIX));
    match kv.watch(request).await {
        Ok(mut records) => drop(records.recv().await),
        Err(error) => {
            tracing::debug!(%error, "the masters cannot be watched");
            std::future::pending::<()>().await;
        }
    }
}

fn parse(key: &Bytes, value: &Bytes) -> Option<(Ipv4Addr, SocketAddr)> {
    let ip = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.parse().ok()?;
    Some((ip, std::str::from_utf8(value).ok()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_and_others_skipped() {
        let read = |key: &'static str, value: &'static str| parse(&Bytes::from(key), &Bytes::from(value));
        let found = read("/coracle/masters/10.127.255.2", "127.0.0.1:6444").unwrap();
        assert_eq!(found, ("10.127.255.2".parse().unwrap(), "127.0.0.1:6444".parse().unwrap()));
        assert!(read("/coracle/masters/x", "127.0.0.1:6444").is_none());
        assert!(read("/coracle/masters/10.127.255.2", "here").is_none());
    }
}
