//! An in-process cluster, over a partitionable in-memory network or over TLS on loopback.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use coracle_store::{
    Embedded, EmbeddedConfig, Error, KeyRange, Kv, Op, PeerConfig, PeerNet, PeerStream, PutRequest,
    RangeRequest, Role, Storage, TlsPeerNet, TxnRequest, clock::ManualClock,
};
use futures::future::BoxFuture;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf},
    net::TcpListener,
    sync::{mpsc, watch},
    time::Instant,
};

/// Timeout for anything that a test waits for.
pub const TIMEOUT: Duration = Duration::from_secs(120);

type Incoming = mpsc::Sender<Box<dyn PeerStream>>;
/// Pairs of members that are partitioned from each other.
type Cuts = BTreeSet<(u64, u64)>;

/// An in-memory network. Data sent across a partition is delayed until it heals, as with TCP.
#[derive(Clone)]
pub struct Fabric {
    listeners: Arc<Mutex<BTreeMap<String, (u64, Incoming)>>>,
    cuts: watch::Sender<Cuts>,
    latencies: Arc<Mutex<BTreeMap<u64, Duration>>>,
}

impl Fabric {
    fn new() -> Self {
        Self { listeners: Arc::default(), cuts: watch::Sender::default(), latencies: Arc::default() }
    }

    /// Cuts every connection between the two groups.
    pub fn partition(&self, one: &[u64], other: &[u64]) {
        self.cuts.send_modify(|cuts| {
            for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
                cuts.extend([(a, b), (b, a)]);
            }
        });
    }

    pub fn heal(&self) {
        self.cuts.send_modify(BTreeSet::clear);
    }

    /// Delays the data that a member sends by at least `latency`, and by up to twice that on a busy connection.
    pub fn set_latency(&self, member: u64, latency: Duration) {
        self.latencies.lock().unwrap().insert(member, latency);
    }

    fn net(&self, me: u64, address: &str) -> MemoryNet {
        let (sender, incoming) = mpsc::channel(16);
        self.listeners.lock().unwrap().insert(address.to_owned(), (me, sender));
        MemoryNet { fabric: self.clone(), me, incoming: tokio::sync::Mutex::new(incoming) }
    }
}

struct MemoryNet {
    fabric: Fabric,
    me: u64,
    incoming: tokio::sync::Mutex<mpsc::Receiver<Box<dyn PeerStream>>>,
}

async fn pass(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    pair: (u64, u64),
    fabric: Fabric,
) {
    let mut buffer = vec![0; 1 << 16];
    let mut cuts = fabric.cuts.subscribe();
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        let latency = fabric.latencies.lock().unwrap().get(&pair.0).copied();
        if let Some(latency) = latency {
            tokio::time::sleep(latency).await;
        }

        let open = cuts.wait_for(|cuts| !cuts.contains(&pair)).await.is_ok();
        if !open || to.write_all(&buffer[..n]).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
}

impl PeerNet for MemoryNet {
    fn dial(&self, _member: u64, address: &str) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let there = self.fabric.listeners.lock().unwrap().get(&address).cloned();
            let (them, incoming) = there.ok_or(io::ErrorKind::ConnectionRefused)?;
            let pair = (self.me, them);
            let mut cuts = self.fabric.cuts.subscribe();
            cuts.wait_for(|cuts| !cuts.contains(&pair)).await.map_err(io::Error::other)?;
            let (mine, near) = tokio::io::duplex(1 << 16);
            let (far, theirs) = tokio::io::duplex(1 << 16);
            let (near_read, near_write) = tokio::io::split(near);
            let (far_read, far_write) = tokio::io::split(far);
            tokio::spawn(pass(near_read, far_write, pair, self.fabric.clone()));
            tokio::spawn(pass(far_read, near_write, (them, self.me), self.fabric.clone()));
            incoming.send(Box::new(theirs)).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(mine) as Box<dyn PeerStream>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let mut incoming = self.incoming.lock().await;
            incoming.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into())
        })
    }
}

/// Certificates for 127.0.0.1, issued by one CA.
struct Tls {
    server: Arc<rustls::ServerConfig>,
    client: Arc<rustls::ClientConfig>,
}

impl Tls {
    fn new() -> Self {
        use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
        use rustls::pki_types::PrivateKeyDer;

        let authority_key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&authority_key).unwrap();
        let issuer = Issuer::from_params(&params, &authority_key);
        let key = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new(vec!["127.0.0.1".into()]).unwrap().signed_by(&key, &issuer).unwrap();
        let chain = vec![certificate.der().clone()];
        let key = || PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();
        let roots = Arc::new(roots);
        #[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            rustls::server::WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .unwrap();
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key())
            .unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key())
            .unwrap();
        Self { server: Arc::new(server), client: Arc::new(client) }
    }
}

/// The members' storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    Files,
    Memory,
}

/// A test cluster whose members have small ids.
pub struct Cluster {
    pub fabric: Fabric,
    pub clock: ManualClock,
    pub members: BTreeMap<u64, Arc<Embedded>>,
    /// Makes elections deterministic.
    pub seed: Option<u64>,
    tls: Option<Tls>,
    addresses: BTreeMap<u64, String>,
    scratch: tempfile::TempDir,
    disk: Disk,
}

impl Cluster {
    fn empty(disk: Disk) -> Self {
        Self {
            fabric: Fabric::new(),
            clock: ManualClock::default(),
            members: BTreeMap::new(),
            seed: None,
            tls: None,
            addresses: BTreeMap::new(),
            scratch: tempfile::tempdir().unwrap(),
            disk,
        }
    }

    /// Servers `1..=n`, all voters.
    pub async fn start(n: u64, disk: Disk) -> Self {
        let mut cluster = Self::empty(disk);
        cluster.grow(n).await;
        cluster
    }

    /// Starts in-memory servers with seeded elections.
    pub async fn start_seeded(n: u64, seed: u64) -> Self {
        let mut cluster = Self { seed: Some(seed), ..Self::empty(Disk::Memory) };
        cluster.grow(n).await;
        cluster
    }

    /// Starts a single-member cluster on another cluster's network.
    pub async fn start_on_same_network(other: &Self, id: u64) -> Self {
        let mut cluster = Self { fabric: other.fabric.clone(), ..Self::empty(Disk::Memory) };
        cluster.open(id, false).await;
        cluster
    }

    /// Like `start`, but over TLS.
    pub async fn start_tls(n: u64) -> Self {
        let mut cluster = Self::empty(Disk::Files);
        cluster.tls = Some(Tls::new());
        cluster.grow(n).await;
        cluster
    }

    async fn grow(&mut self, n: u64) {
        self.open(1, false).await;
        for id in 2..=n {
            self.join(id).await;
            self.promote(id).await;
        }
    }

    /// Adds a member as a learner and opens it.
    pub async fn join(&mut self, id: u64) {
        let address = self.address(id).await;
        self.any().member_add(Some(id), &format!("m{id}"), &address).await.unwrap();
        self.open(id, true).await;
    }

    /// Promotes a learner once it has caught up.
    pub async fn promote(&self, id: u64) {
        until(async || match self.any().member_promote(id).await {
            Ok(()) => true,
            Err(Error::LearnerNotReady) => false,
            Err(e) => panic!("{e}"),
        })
        .await;
    }

    async fn address(&mut self, id: u64) -> String {
        if !self.addresses.contains_key(&id) {
            let address = match &self.tls {
                None => format!("m{id}:1"),
                Some(_) => TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string(),
            };
            self.addresses.insert(id, address);
        }
        self.addresses[&id].clone()
    }

    pub fn dir(&self, id: u64) -> PathBuf {
        self.scratch.path().join(id.to_string())
    }

    /// Opens a member that was already added with `address`.
    pub async fn open_added(&mut self, id: u64, address: &str) -> Arc<Embedded> {
        self.addresses.insert(id, address.to_owned());
        self.open(id, true).await
    }

    pub async fn open(&mut self, id: u64, join: bool) -> Arc<Embedded> {
        self.try_open(id, |config| config.join = join).await.unwrap()
    }

    /// Opens a member with a modified configuration.
    pub async fn try_open(
        &mut self,
        id: u64,
        configure: impl FnOnce(&mut EmbeddedConfig),
    ) -> Result<Arc<Embedded>, coracle_store::OpenError> {
        let address = self.address(id).await;
        let net: Arc<dyn PeerNet> = match &self.tls {
            None => Arc::new(self.fabric.net(id, &address)),
            Some(tls) => {
                let listener = TcpListener::bind(&address).await.unwrap();
                Arc::new(TlsPeerNet::new(listener, tls.server.clone(), tls.client.clone()))
            }
        };
        let storage = match self.disk {
            Disk::Files => Storage::Dir(self.dir(id)),
            Disk::Memory => Storage::Memory,
        };
        let mut config = EmbeddedConfig {
            node_id: id,
            name: format!("m{id}"),
            client_urls: vec![format!("http://m{id}:2379")],
            clock: Arc::new(self.clock.clone()),
            peers: Some(PeerConfig::new(address, net)),
            seed: self.seed.map(|seed| seed * 100 + id),
            ..EmbeddedConfig::new(storage)
        };
        configure(&mut config);
        let member = Embedded::open(config).await?;
        self.members.insert(id, member.clone());
        Ok(member)
    }

    /// Opens a member that was killed, as soon as its directory is free.
    pub async fn reopen(&mut self, id: u64) -> Arc<Embedded> {
        let lock = self.dir(id).join("LOCK");
        until(async || {
            let Ok(file) = std::fs::File::open(&lock) else { return true };
            file.try_lock().is_ok()
        })
        .await;
        self.open(id, false).await
    }

    /// Drops a member without a graceful shutdown.
    pub async fn kill(&mut self, id: u64) {
        let member = self.members.remove(&id).unwrap();
        // A request handler may still hold a reference.
        until(async || Arc::strong_count(&member) == 1).await;
        drop(member);
    }

    pub fn any(&self) -> Arc<Embedded> {
        self.members.values().next().unwrap().clone()
    }

    /// Waits until all members agree on a leader and returns it.
    pub async fn leader(&self) -> u64 {
        let mut leader = None;
        until(async || {
            let leaders: BTreeSet<_> = self.members.values().map(|member| member.leader()).collect();
            leader = leaders
                .first()
                .copied()
                .flatten()
                .filter(|id| leaders.len() == 1 && self.members.contains_key(id));
            leader.is_some_and(|id| self.members[&id].watch_member_progress().borrow().role == Role::Leader)
        })
        .await;
        leader.unwrap()
    }

    pub async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.members.keys().find(|id| **id != leader).unwrap()
    }

    pub async fn stop(&mut self) {
        let members = std::mem::take(&mut self.members);
        futures::future::join_all(members.values().map(|member| member.shutdown())).await;
    }
}

pub fn only(put: PutRequest) -> TxnRequest {
    TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }
}

pub async fn put(kv: &Embedded, key: &str, value: &str) -> Result<i64, Error> {
    Ok(kv.txn(only(PutRequest::new(key.to_owned(), value.to_owned()))).await?.revision)
}

pub async fn get(kv: &Embedded, key: &str) -> Result<Option<String>, Error> {
    let read = RangeRequest::new(KeyRange::Key(key.to_owned().into()));
    let found = kv.range(read).await?.kvs.pop();
    Ok(found.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
}

/// Waits for a condition.
pub async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting for the condition");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
