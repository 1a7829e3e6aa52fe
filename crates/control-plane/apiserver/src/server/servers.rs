//! Tracks the live servers and publishes them as the endpoints of `default/kubernetes`.
//!
//! As in kube-apiserver's lease reconciler, each server stores its address under a lease. It removes the
//! record on shutdown; after a crash the record expires in [`LEASE_TTL_S`]. All servers watch the records and
//! reconcile the endpoints; the first writes, and the rest find nothing to do.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_store::{Error, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest, WatchRequest};
use tokio_util::sync::CancellationToken;

use crate::registry::Registry;
use crate::server::bootstrap::{Reconciler, ServerLeases};
use crate::server::config::Config;

/// The key prefix of the records, followed by the server's fabric address.
const PREFIX: &str = "/coracle/servers/";
/// How long a crashed server stays listed, as in kube-apiserver.
const LEASE_TTL_S: i64 = 15;
/// How often the lease is renewed and the endpoints are reconciled.
const INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for revoking the lease at shutdown, when the store may have lost quorum.
const REVOKE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the host addresses of the live servers.
///
/// # Errors
/// The store's error, if the read fails.
pub async fn servers(kv: &dyn Kv) -> Result<Vec<SocketAddr>, Error> {
    let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?;
    Ok(found.kvs.iter().filter_map(|record| Some(parse(&record.key, &record.value)?.1)).collect())
}

/// This server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server {
    fabric_ip: Ipv4Addr,
    host: SocketAddr,
}

impl Server {
    /// Describes this API server, given its `config` and listen `address`.
    pub(crate) fn new(config: &Config, address: SocketAddr) -> Self {
        let host = SocketAddr::new(config.advertise_address, address.port());
        Self { fabric_ip: config.server_fabric_ip, host }
    }

    /// Returns all live servers, including this one.
    ///
    /// # Errors
    /// The store's error, if the read fails.
    pub(crate) async fn all(&self, kv: &dyn Kv) -> Result<ServerLeases, Error> {
        let found = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await?;
        let mut servers: ServerLeases =
            found.kvs.iter().filter_map(|record| parse(&record.key, &record.value)).collect();
        servers.insert(self.fabric_ip, self.host);
        Ok(servers)
    }

    /// Renews the record and reconciles the default objects until `shutdown`, then removes the record.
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
                // Stay ready if the store is full, since every server has the same problem.
                config.kubelets.hub.set_ready(matches!(renewed, Ok(_) | Err(Error::NoSpace)));
                match renewed {
                    Ok(id) => lease = id,
                    Err(error) => tracing::warn!(%error, "failed to renew server record"),
                }
                if let Err(status) = self.reconcile(config, kv, registry, &mut reconciler).await {
                    tracing::warn!(reason = status.message, "failed to reconcile bootstrap objects");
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
            tracing::debug!("failed to remove server record; it will expire with its lease");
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
        let servers = self.all(kv).await.map_err(Status::internal)?;
        let others: Vec<SocketAddr> = servers.values().copied().filter(|host| *host != self.host).collect();
        config.kubelets.hub.set_peers(&others);
        reconciler.reconcile(registry, &servers).await
    }
}

/// Waits until a record changes; never returns if the watch cannot be opened.
async fn changed(kv: &dyn Kv) {
    let request = WatchRequest::new(KeyRange::prefix(PREFIX));
    match kv.watch(request).await {
        Ok(mut records) => drop(records.recv().await),
        Err(error) => {
            tracing::debug!(%error, "failed to watch server records");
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
    fn parses_server_records_and_skips_others() {
        let read = |key: &'static str, value: &'static str| parse(&Bytes::from(key), &Bytes::from(value));
        let found = read("/coracle/servers/10.127.255.2", "127.0.0.1:6444").unwrap();
        assert_eq!(found, ("10.127.255.2".parse().unwrap(), "127.0.0.1:6444".parse().unwrap()));
        assert!(read("/coracle/servers/x", "127.0.0.1:6444").is_none());
        assert!(read("/coracle/servers/10.127.255.2", "here").is_none());
    }
}
