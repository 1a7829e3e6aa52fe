//! Tests the external etcd client against etcd and Coracle's own server: the engine conformance suite, outages,
//! compaction, and client certificates.

use std::{path::Path, sync::Arc, time::Duration};

use coracle_store::{
    Embedded, EmbeddedConfig, Error, External, ExternalConfig, ExternalError, KeyRange, Kv, Op, PutRequest,
    RangeRequest, RevisionTracking, TxnRequest, WatchMessage, WatchRequest, WatchStream,
    clock::ManualClock,
    etcd::{Config, Server},
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};
use tokio_util::sync::CancellationToken;

use crate::{
    suite::{CASES, Subject},
    support::etcd::{Etcd, TlsFiles},
};

/// Timeout for anything that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(120);

async fn connect(etcd: &Etcd) -> Arc<External> {
    External::connect(ExternalConfig::new(etcd.endpoints())).await.unwrap()
}

fn put(key: &str, value: &str) -> TxnRequest {
    let put = Op::Put(PutRequest::new(key.to_owned(), value.to_owned()));
    TxnRequest { success: vec![put], ..TxnRequest::default() }
}

/// Puts a key, retrying while the outcome is unknown, and returns the revision.
async fn put_with_retries(kv: &External, key: &str, value: &str) -> i64 {
    let until = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match kv.txn(put(key, value)).await {
            Ok(response) => return response.revision,
            Err(error) => assert!(tokio::time::Instant::now() < until, "{error}"),
        }
    }
}

async fn next(stream: &mut WatchStream) -> Result<(i64, String), Error> {
    let message =
        tokio::time::timeout(TIMEOUT, stream.recv()).await.expect("timed out waiting for a message");
    match message.expect("the watch closed without an error")? {
        WatchMessage::Events { revision, events } => {
            Ok((revision, String::from_utf8(events[0].kv.value.to_vec()).unwrap()))
        }
        WatchMessage::Progress { .. } => panic!("unrequested progress notification"),
    }
}

async fn watch(kv: &External, prefix: &'static str, start_revision: i64) -> Result<WatchStream, Error> {
    kv.watch(WatchRequest { start_revision, ..WatchRequest::new(KeyRange::prefix(prefix)) }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_suite_against_etcd() {
    let Some(etcd) = Etcd::start() else { return };
    let kv = connect(&etcd).await;
    let subject = Subject::new(kv, |by| Box::pin(tokio::time::sleep(by))).rejecting_compacted_start();
    for (name, case) in CASES {
        println!("{name}");
        case(&subject).await;
    }
}

/// Our own server stands in for newer etcd versions with reliable progress notifications.
#[tokio::test(flavor = "multi_thread")]
async fn engine_suite_against_coracle() {
    let clock = ManualClock::default();
    let config = EmbeddedConfig { clock: Arc::new(clock.clone()), ..EmbeddedConfig::default() };
    let store = Embedded::open(config).await.unwrap();
    let config = Config { listen: "127.0.0.1:0".parse().unwrap(), tls: None, client_urls: vec![] };
    let server = Server::new(store.clone(), config).await.unwrap();
    let endpoint = format!("http://{}", server.local_addr());
    let shutdown = CancellationToken::new();
    let served = tokio::spawn(server.run(shutdown.clone()));
    let kv = External::connect(ExternalConfig::new(vec![endpoint])).await.unwrap();
    assert_eq!(kv.tracking(), RevisionTracking::Progress);
    let subject = Subject::new(kv, move |by| {
        clock.advance(by);
        Box::pin(std::future::ready(()))
    })
    .rejecting_compacted_start();
    for (name, case) in CASES {
        println!("{name}");
        case(&subject).await;
    }
    shutdown.cancel();
    served.await.unwrap().unwrap();
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_survives_a_killed_etcd() {
    let Some(mut etcd) = Etcd::start() else { return };
    let kv = connect(&etcd).await;
    let mut stream = watch(&kv, "/w/", 0).await.unwrap();
    // Retries may write a value twice, so identify writes by revision.
    let mut revisions = Vec::new();
    for round in 0..3 {
        for i in 0..50 {
            revisions
                .push((put_with_retries(&kv, "/w/a", &format!("{round}-{i}")).await, format!("{round}-{i}")));
        }
        etcd.kill(0);
        let writer = tokio::spawn({
            let kv = kv.clone();
            async move { put_with_retries(&kv, "/w/a", &format!("{round}-back")).await }
        });
        etcd.restart(0);
        revisions.push((writer.await.unwrap(), format!("{round}-back")));
    }
    let (last, _) = revisions.last().unwrap().clone();
    let mut reported = Vec::new();
    while reported.last().is_none_or(|(revision, _)| *revision < last) {
        reported.push(next(&mut stream).await.unwrap());
    }
    assert!(reported.is_sorted_by(|a, b| a.0 < b.0), "each revision once, in order: {reported:?}");
    for acknowledged in &revisions {
        assert!(reported.contains(acknowledged), "{acknowledged:?} was lost");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_takes_over() {
    let Some(mut etcd) = Etcd::cluster(3, None, &[]) else { return };
    let kv = connect(&etcd).await;
    let mut stream = watch(&kv, "/f/", 0).await.unwrap();
    let mut expected = Vec::new();
    for member in 0..3 {
        expected.push((put_with_retries(&kv, "/f/a", "before").await, "before".to_owned()));
        etcd.kill(member);
        // Two of three members still serve, and reads are retried automatically.
        let read = kv.range(RangeRequest::new(KeyRange::prefix("/f/"))).await.unwrap();
        assert_eq!(read.kvs[0].mod_revision, expected.last().unwrap().0);
        let during = put_with_retries(&kv, "/f/b", "during").await;
        while expected.last().unwrap().0 < during {
            // A write whose response was lost also used a revision.
            expected.push((expected.last().unwrap().0 + 1, "during".to_owned()));
        }
        etcd.restart(member);
    }
    for expected in expected {
        assert_eq!(next(&mut stream).await, Ok(expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_under_a_watch() {
    let Some(mut etcd) = Etcd::start() else { return };
    let kv = connect(&etcd).await;
    let mut live = watch(&kv, "/c/", 0).await.unwrap();
    let first = put_with_retries(&kv, "/c/a", "1").await;
    let second = put_with_retries(&kv, "/c/a", "2").await;
    // The events are sent but not yet read: compaction does not affect a synced watch.
    kv.compact(second).await.unwrap();
    assert_eq!(next(&mut live).await, Ok((first, "1".into())));
    assert_eq!(next(&mut live).await, Ok((second, "2".into())));
    let compacted = Error::Compacted { compact_revision: second };
    assert_eq!(watch(&kv, "/c/", first).await.map(drop), Err(compacted.clone()));
    let past = RangeRequest { revision: first, ..RangeRequest::new(KeyRange::prefix("/c/")) };
    assert_eq!(kv.range(past.clone()).await, Err(compacted.clone()));

    // A new client discovers the compact revision.
    let fresh = connect(&etcd).await;
    assert_eq!(fresh.range(past).await, Err(compacted));
    assert_eq!(fresh.status().await.unwrap().compact_revision, second);

    etcd.kill(0);
    let away = External::connect(ExternalConfig::new(etcd.endpoints())).await;
    assert!(matches!(away, Err(ExternalError::Unreachable(_))));
    etcd.restart(0);
    let third = put_with_retries(&fresh, "/c/a", "3").await;
    assert_eq!(next(&mut live).await, Ok((third, "3".into())));
}

/// A TCP proxy to etcd that can be disconnected.
struct Proxy {
    endpoint: String,
    connected: tokio::sync::watch::Sender<bool>,
    /// Read-locked by each connection while it relays.
    relaying: Arc<tokio::sync::RwLock<()>>,
}

impl Proxy {
    async fn to(etcd: &Etcd) -> Self {
        let target = etcd.endpoint(0).replace("http://", "");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (connected, state) = tokio::sync::watch::channel(true);
        let proxy = Self { endpoint, connected, relaying: Arc::default() };
        let relaying = Arc::clone(&proxy.relaying);
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let target = target.clone();
                let mut state = state.clone();
                let guard = Arc::clone(&relaying).read_owned().await;
                tokio::spawn(async move {
                    let mut far = tokio::net::TcpStream::connect(target).await.unwrap();
                    tokio::select! {
                        biased;
                        _ = state.wait_for(|connected| !connected) => {}
                        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                    }
                    drop(guard);
                });
            }
        });
        proxy
    }

    /// Returns when no more bytes can pass.
    async fn cut(&self) {
        self.connected.send_replace(false);
        drop(self.relaying.write().await);
    }

    fn restore(&self) {
        self.connected.send_replace(true);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn network_partition_behavior() {
    let Some(etcd) = Etcd::start() else { return };
    let proxy = Proxy::to(&etcd).await;
    let near = connect(&etcd).await;
    let far = External::connect(ExternalConfig::new(vec![proxy.endpoint.clone()])).await.unwrap();
    let mut stream = watch(&far, "/b/", 0).await.unwrap();
    let mut quiet = watch(&far, "/quiet/", 0).await.unwrap();
    let begin = put_with_retries(&near, "/b/a", "0").await;
    assert_eq!(next(&mut stream).await, Ok((begin, "0".into())));
    proxy.cut().await;
    for i in 1..5 {
        put_with_retries(&near, "/b/a", &i.to_string()).await;
    }
    proxy.restore();
    for i in 1..5 {
        assert_eq!(
            next(&mut stream).await,
            Ok((begin + i, i.to_string())),
            "each event should arrive exactly once"
        );
    }

    proxy.cut().await;
    put_with_retries(&near, "/b/a", "5").await;
    let end = put_with_retries(&near, "/b/a", "6").await;
    near.compact(end).await.unwrap();
    proxy.restore();
    let compacted = Err(Error::Compacted { compact_revision: end });
    assert_eq!(next(&mut stream).await, compacted, "a gap should be reported");
    assert_eq!(next(&mut quiet).await, compacted, "a possible gap should be reported");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_watcher_is_notified_and_dropped() {
    let Some(etcd) = Etcd::start() else { return };
    let kv = connect(&etcd).await;
    let mut slow = watch(&kv, "/s/", 0).await.unwrap();
    let value = "x".repeat(1_000_000);
    for _ in 0..80 {
        kv.txn(put("/s/a", &value)).await.unwrap();
    }
    let mut reported = 0;
    let end = loop {
        match next(&mut slow).await {
            Ok(_) => reported += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(end, Error::WatchLagging);
    assert!((32..80).contains(&reported), "{reported} MB were buffered");
    assert!(slow.recv().await.is_none(), "the stream should close after the error");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_revisions_arrive_intact() {
    let Some(etcd) = Etcd::start() else { return };
    let kv = connect(&etcd).await;
    let value = "x".repeat(400_000);
    for i in 0..20 {
        kv.txn(put(&format!("/l/{i:02}"), &value)).await.unwrap();
    }
    let request = WatchRequest { prev_kv: true, ..WatchRequest::new(KeyRange::prefix("/l/")) };
    let mut stream = kv.watch(request).await.unwrap();
    let delete = coracle_store::DeleteRequest { range: KeyRange::prefix("/l/"), prev_kv: false };
    let delete = TxnRequest { success: vec![Op::Delete(delete)], ..TxnRequest::default() };
    let revision = kv.txn(delete).await.unwrap().revision;
    let message = tokio::time::timeout(TIMEOUT, stream.recv()).await.unwrap().unwrap().unwrap();
    let WatchMessage::Events { revision: reported, events } = message else { panic!("{message:?}") };
    assert_eq!((reported, events.len()), (revision, 20), "8 MB should arrive in one message");
    assert!(events.iter().all(|event| event.prev.as_ref().is_some_and(|kv| kv.value.len() == 400_000)));
}

/// A test CA and its certificate as PEM.
struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl TestCa {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority of a test");
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// A certificate and its key, PEM.
    fn issue(&self, name: &str) -> (String, String) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.subject_alt_names = vec![SanType::IpAddress("127.0.0.1".parse().unwrap())];
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    fn files(&self, dir: &Path) -> TlsFiles {
        let (cert, key) = self.issue("etcd");
        let files = TlsFiles { ca: dir.join("ca.pem"), cert: dir.join("cert.pem"), key: dir.join("key.pem") };
        std::fs::write(&files.ca, &self.pem).unwrap();
        std::fs::write(&files.cert, cert).unwrap();
        std::fs::write(&files.key, key).unwrap();
        files
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates() {
    let authority = TestCa::new();
    let dir = tempfile::tempdir().unwrap();
    let Some(etcd) = Etcd::cluster(1, Some(authority.files(dir.path())), &[]) else { return };
    let (cert, key) = authority.issue("coracle");
    let known = ExternalConfig {
        ca_pem: Some(authority.pem.clone()),
        cert_pem: Some(cert),
        key_pem: Some(key),
        ..ExternalConfig::new(etcd.endpoints())
    };
    let kv = External::connect(known.clone()).await.unwrap();
    let mut stream = watch(&kv, "/t/", 0).await.unwrap();
    let revision = kv.txn(put("/t/a", "secret")).await.unwrap().revision;
    assert_eq!(next(&mut stream).await, Ok((revision, "secret".into())));

    let short = |config: ExternalConfig| ExternalConfig { request_timeout: Duration::from_secs(3), ..config };
    let (cert, key) = TestCa::new().issue("stranger");
    let stranger = ExternalConfig { cert_pem: Some(cert), key_pem: Some(key), ..known.clone() };
    let anonymous = ExternalConfig { cert_pem: None, key_pem: None, ..known.clone() };
    let other = ExternalConfig { ca_pem: Some(TestCa::new().pem), ..known.clone() };
    let plain = ExternalConfig::new(vec![etcd.endpoint(0).replace("https", "http")]);
    for config in [stranger, anonymous, other, plain] {
        let refused = External::connect(short(config.clone())).await.map(drop).unwrap_err().to_string();
        assert!(refused.contains(&config.endpoints[0]), "{refused}");
    }
}
