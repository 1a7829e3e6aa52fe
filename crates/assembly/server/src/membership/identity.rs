//! A server's identity, established before its store opens: keys, member record and peer configuration.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_bootstrap::renewal::CertRenewer;
use coracle_hint::WithHint as _;
use coracle_pki::{Keys, Pki, Rotation, tls};
use coracle_store::PeerConfig;

use super::api::JoinRequest;
use super::join::{JoinTarget, join};
use super::peers::PeerListener;
use super::record::MemberRecord;
use crate::progress::Progress;

/// Where a server's peers reach it.
#[derive(Debug, Clone, Copy)]
pub struct PeerAddress {
    /// Where it listens; port 0 chooses one, which it then keeps.
    pub listen: SocketAddr,
    /// The address advertised to peers.
    pub advertise: IpAddr,
}

/// How a server peers with other servers.
#[derive(Clone, Default)]
pub enum Peering {
    /// It does not listen for peers.
    #[default]
    Standalone,
    /// It listens for peers.
    Peers(PeerAddress),
    /// It listens for peers and, on its first start, joins an existing cluster.
    Join(PeerAddress, JoinTarget),
}

impl std::fmt::Debug for Peering {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Standalone => f.write_str("Standalone"),
            Self::Peers(address) => f.debug_tuple("Peers").field(address).finish(),
            Self::Join(address, _) => f.debug_tuple("Join").field(address).finish_non_exhaustive(),
        }
    }
}

/// A server's keys, member record and peer configuration.
pub(crate) struct MemberIdentity {
    pub(crate) pki: Arc<Pki>,
    /// The latest CA rotation, which is known once the store is open.
    pub(crate) rotation: Option<Rotation>,
    /// `None` for a server that has never had peers or shared a store.
    pub(crate) record: Option<MemberRecord>,
    pub(crate) peers: Option<PeerConfig>,
    /// Renews its peer certificate.
    pub(crate) renewals: CertRenewer,
}

impl MemberIdentity {
    /// Loads this server's identity from the data directory `dir`, or creates one. Nothing is saved if
    /// `ephemeral`. With `shares_store` (an external etcd) it needs an ID that is unique among the servers
    /// using it. `snapshot_keys` replaces the keys on disk.
    ///
    /// # Errors
    /// If a file cannot be read, the peer port is in use, or the join is rejected.
    pub(crate) async fn load_or_create(
        dir: &Path,
        ephemeral: bool,
        name: &str,
        peering: &Peering,
        shares_store: bool,
        snapshot_keys: Option<&Keys>,
        progress: Progress,
    ) -> Result<Self> {
        let pki_dir = (!ephemeral).then(|| dir.join("pki"));
        let load = || {
            snapshot_keys
                .map_or_else(|| Pki::load_or_create(pki_dir.as_deref()), Pki::from_keys)
                .map(Arc::new)
        };
        let saved = if ephemeral { None } else { MemberRecord::load(dir)? };
        if !ephemeral && snapshot_keys.is_none() {
            coracle_key_rotation::key_files::prepare(dir, saved.is_some())?;
        }
        let peers = match (peering, &saved) {
            (Peering::Peers(address) | Peering::Join(address, _), _) => Some(bind(*address, saved.as_ref())?),
            // A server that has had peers must listen regardless of its flags, since its store needs them.
            (Peering::Standalone, Some(record)) if !record.peer_address.is_empty() => Some(rebind(record)?),
            (Peering::Standalone, _) => None,
        };
        let Some(peers) = peers else {
            let pki = load()?;
            let mut record = saved;
            if shares_store && record.is_none() {
                let new = record.insert(MemberRecord::new(name));
                if !ephemeral {
                    new.save(dir)?;
                }
            }
            return Ok(Self { pki, rotation: None, record, peers: None, renewals: CertRenewer::default() });
        };
        let address = peers.address()?;
        let (pki, record) = match (peering, saved) {
            (_, Some(record)) => {
                let pki = load()?;
                check_same_cluster(dir, peering, &record, &pki)?;
                (pki, MemberRecord { peer_address: address, ..record })
            }
            (Peering::Join(_, join_target), None) => {
                ensure!(
                    !dir.join("store").exists(),
                    anyhow!("failed to join: {} has a datastore but no server.json", dir.display()).hint(
                        format!("to discard this server's data and join, delete {}/store", dir.display())
                    )
                );
                let request = JoinRequest {
                    name: name.to_owned(),
                    peer_address: address,
                    replaces: None,
                    has_new_node: matches!(join_target, JoinTarget::Remote { has_node: true, .. }),
                    format: Some(coracle_util::datadir::FORMAT),
                };
                let response = join(join_target, &request).await?;
                progress.report_phase("joined the cluster");
                let pki = match &pki_dir {
                    Some(pki_dir) => {
                        Pki::import(pki_dir, &response.keys)?;
                        load()?
                    }
                    None => Arc::new(Pki::from_keys(&response.keys)?),
                };
                (pki, MemberRecord::joined(request, &response)?)
            }
            (_, None) => (load()?, MemberRecord::bootstrap(&dir.join("store"), name, address)),
        };
        if !ephemeral {
            record.save(dir)?;
        }
        let mut renewals = CertRenewer::default();
        let peers = peers.into_config(&pki, record.member_id, &mut renewals)?;
        Ok(Self { pki, rotation: None, record: Some(record), peers: Some(peers), renewals })
    }

    /// The stable owner name used in this server's persistent claims.
    pub(crate) fn claim_owner(&self) -> String {
        format!("{:x}", self.record.as_ref().map_or(MemberRecord::FIRST_MEMBER, |record| record.member_id))
    }
}

/// Rejects `--join` on a server that has a cluster to itself, unless the token is for that cluster. Members of a larger
/// cluster are exempt, because the token of their first start may predate a CA rotation.
fn check_same_cluster(dir: &Path, peering: &Peering, record: &MemberRecord, pki: &Pki) -> Result<()> {
    let Peering::Join(_, JoinTarget::Remote { token, .. }) = peering else { return Ok(()) };
    if record.joined || !record.other_servers.is_empty() {
        return Ok(());
    }
    ensure!(
        token.ca_fingerprint == tls::fingerprint(pki.ca_pem())?,
        anyhow!("failed to join: {} contains another cluster", dir.display())
            .hint("use another --data-dir, or delete that directory to discard its cluster and its volumes")
    );
    Ok(())
}

/// Binds the peer listener. Port 0 reuses the recorded port, if any.
fn bind(address: PeerAddress, saved: Option<&MemberRecord>) -> Result<PeerListener> {
    let mut listen = address.listen;
    if let Some(record) = saved.filter(|_| listen.port() == 0) {
        listen.set_port(record.peer_port());
    }
    PeerListener::bind(listen, address.advertise)
}

/// Binds the recorded peer address. A server that no other one needs to reach returns to loopback, because the machine
/// may no longer have that address.
fn rebind(record: &MemberRecord) -> Result<PeerListener> {
    let mut address: SocketAddr =
        record.peer_address.parse().context("invalid peer address in server.json")?;
    if record.other_servers.is_empty() && !record.joined && !address.ip().is_loopback() {
        address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    }
    PeerListener::bind(address, address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_changed_peer_address() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        Pki::load_or_create(Some(&dir.join("pki"))).unwrap();
        let old = MemberRecord { peer_address: "192.0.2.1:0".to_owned(), ..MemberRecord::new("m") };
        old.save(dir).unwrap();
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let peering = Peering::Peers(PeerAddress { listen, advertise: listen.ip() });
        let membership =
            MemberIdentity::load_or_create(dir, false, "m", &peering, false, None, Progress::quiet())
                .await
                .unwrap();
        let peer_address = membership.peers.unwrap().address;
        assert_eq!(MemberRecord::load(dir).unwrap(), Some(MemberRecord { peer_address, ..old }));
    }
}
