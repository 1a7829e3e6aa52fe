//! Who a master is, settled before its store is opened: keys, record and peers.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_pki::{Keys, Pki};
use coracle_store::PeerConfig;

use super::admission::JoinRequest;
use super::join::{JoinTarget, join};
use super::peers::PeerListener;
use super::record::MemberRecord;
use crate::progress::Progress;
use crate::renewals::Renewals;

/// Where a master's peers reach it.
#[derive(Debug, Clone, Copy)]
pub struct PeerAddress {
    /// Where it listens; port 0 chooses one, which it then keeps.
    pub listen: SocketAddr,
    /// What the others dial.
    pub advertise: IpAddr,
}

/// How a master stands to others.
#[derive(Clone, Default)]
pub enum Peering {
    /// It is the only one.
    #[default]
    Alone,
    /// It listens for others.
    Peers(PeerAddress),
    /// It listens for others and, the first time, asks one of them to be admitted.
    Join(PeerAddress, JoinTarget),
}

impl std::fmt::Debug for Peering {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Alone => f.write_str("Alone"),
            Self::Peers(address) => f.debug_tuple("Peers").field(address).finish(),
            Self::Join(address, _) => f.debug_tuple("Join").field(address).finish_non_exhaustive(),
        }
    }
}

/// A master that knows who it is.
pub(crate) struct Membership {
    pub(crate) pki: Arc<Pki>,
    /// `None` for one that was always alone.
    pub(crate) record: Option<MemberRecord>,
    pub(crate) peers: Option<PeerConfig>,
    /// Certificates that it shows.
    pub(crate) renewals: Renewals,
}

impl Membership {
    /// Finds out who this master is or, where it is new, makes it so. `dir` is its data
    /// directory; one that is `ephemeral` keeps nothing there. One that `shares_store`, an
    /// external etcd, needs a name of its own among those that do. The `given` keys are a snapshot's.
    ///
    /// # Errors
    /// When a file cannot be read, the peer port is taken, or it is not admitted.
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
        let peers = match (peering, &saved) {
            (Peering::Peers(address) | Peering::Join(address, _), _) => Some(bind(*address, saved.as_ref())?),
            // It has others, whatever it is told: its store needs them.
            (Peering::Alone, Some(record)) if !record.peer_address.is_empty() => Some(rebind(record)?),
            (Peering::Alone, _) => None,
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
            return Ok(Self { pki, record, peers: None, renewals: Renewals::default() });
        };
        let address = peers.address()?;
        let (pki, record) = match (peering, saved) {
            (_, Some(record)) => (load()?, record),
            (Peering::Join(_, join_target), None) => {
                let request = JoinRequest { name: name.to_owned(), peer_address: address };
                let response = join(join_target, &request).await?;
                progress.done("admitted by a master");
                let member_id =
                    u64::from_str_radix(&response.member_id, 16).context("the member id is none")?;
                let pki = match &pki_dir {
                    Some(pki_dir) => {
                        Pki::import(pki_dir, &response.keys)?;
                        load()?
                    }
                    None => Arc::new(Pki::from_keys(&response.keys)?),
                };
                let peer_address = request.peer_address;
                (pki, MemberRecord { member_id, name: request.name, peer_address, joined: true })
            }
            (_, None) => (load()?, MemberRecord::bootstrap(&dir.join("store"), name, address)),
        };
        if !ephemeral {
            record.save(dir)?;
        }
        let mut renewals = Renewals::default();
        let peers = peers.into_config(&pki, record.member_id, &mut renewals)?;
        Ok(Self { pki, record: Some(record), peers: Some(peers), renewals })
    }

    /// What this master is called in claims that outlive it.
    pub(crate) fn owner(&self) -> String {
        format!("{:x}", self.record.as_ref().map_or(MemberRecord::FIRST_MEMBER, |record| record.member_id))
    }
}

/// Listens where it is told to; a port that was chosen before is kept.
fn bind(address: PeerAddress, saved: Option<&MemberRecord>) -> Result<PeerListener> {
    let mut listen = address.listen;
    if let Some(record) = saved.filter(|_| listen.port() == 0) {
        listen.set_port(record.peer_port());
    }
    PeerListener::bind(listen, address.advertise)
}

/// Listens where it did before.
fn rebind(record: &MemberRecord) -> Result<PeerListener> {
    let address: SocketAddr = record.peer_address.parse().context("the record of this master is damaged")?;
    PeerListener::bind(address, address.ip())
}
