//! Runs `etcdctl` against our server, to check that the usual etcd operations work.
//!
//! Skipped where `etcdctl` is not installed; the skip is noted in the file that
//! `CORACLE_SKIP_LOG` names.

use std::{
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{Arc, mpsc},
    time::Duration,
};

use coracle_store::{
    Embedded, EmbeddedConfig,
    etcd::{Config, Server},
    snapshot,
};
use tokio_util::sync::CancellationToken;

use crate::cluster::harness;

/// Timeout for anything that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Finds `etcdctl`, or records a skip.
fn etcdctl() -> Option<PathBuf> {
    coracle_test_support::tool("etcdctl")
}

/// A server over a store in a directory, in a dedicated runtime.
struct Etcd {
    tool: PathBuf,
    endpoint: String,
    store: Arc<Embedded>,
    scratch: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
    shutdown: CancellationToken,
    served: Option<tokio::task::JoinHandle<()>>,
}

impl Etcd {
    fn start() -> Option<Self> {
        Self::start_with(|config| config)
    }

    fn start_with(configure: impl FnOnce(EmbeddedConfig) -> EmbeddedConfig) -> Option<Self> {
        let tool = etcdctl()?;
        let scratch = tempfile::tempdir().unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().enable_all().worker_threads(2).build().unwrap();
        let config = configure(EmbeddedConfig::new(Some(scratch.path().join("store"))));
        let shutdown = CancellationToken::new();
        let (store, endpoint, served) = runtime.block_on(async {
            let store = Embedded::open(config).await.unwrap();
            let config = Config { listen: "127.0.0.1:0".parse().unwrap(), tls: None, client_urls: vec![] };
            let server = Server::new(store.clone(), config).await.unwrap();
            let endpoint = server.local_addr().to_string();
            let stop = shutdown.clone();
            let served = tokio::spawn(async move { server.run(stop).await.unwrap() });
            (store, endpoint, served)
        });
        Some(Self { tool, endpoint, store, scratch, runtime, shutdown, served: Some(served) })
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.tool);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoint]).args(args);
        command.stdin(Stdio::null());
        command
    }

    /// Runs `etcdctl` and returns its output, or its error output if it fails.
    fn run(&self, args: &[&str], stdin: &str) -> Result<String, String> {
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        self.run(args, "").unwrap_or_else(|error| panic!("etcdctl {args:?}: {error}"))
    }

    #[track_caller]
    fn lines(&self, args: &[&str]) -> Vec<String> {
        self.ok(args).lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn fails(&self, args: &[&str], with: &str) {
        let error = self.run(args, "").expect_err("the command should fail");
        assert!(error.contains(with), "etcdctl {args:?}: {error}");
    }

    /// Runs `etcdctl` in the background and streams its output lines.
    fn background(&self, args: &[&str]) -> Background {
        let mut child = self.command(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Background { child, lines }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.shutdown.cancel();
        let served = self.served.take();
        let store = self.store.clone();
        self.runtime.block_on(async move {
            if let Some(served) = served {
                served.await.unwrap();
            }
            store.shutdown().await;
        });
    }
}

/// A background `etcdctl` process, killed on drop.
struct Background {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Background {
    #[track_caller]
    fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).expect("timed out waiting for a line")
    }

    #[track_caller]
    fn expect(&self, expected: &[&str]) {
        for line in expected {
            assert_eq!(self.line(), *line);
        }
    }

    fn send_input(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn put_get_del() {
    let Some(etcd) = Etcd::start() else { return };
    for (key, value) in [("a", "3"), ("b", "1"), ("b/1", "2"), ("c", "0")] {
        assert_eq!(etcd.ok(&["put", key, value]), "OK\n");
    }
    assert_eq!(etcd.lines(&["get", "a"]), ["a", "3"]);
    assert_eq!(etcd.lines(&["get", "--prefix", "b"]), ["b", "1", "b/1", "2"]);
    assert_eq!(etcd.lines(&["get", "a", "c", "--keys-only"]), ["a", "", "b", "", "b/1", ""]);
    assert_eq!(etcd.lines(&["get", "--from-key", "b/1", "--print-value-only"]), ["2", "0"]);
    assert_eq!(etcd.lines(&["get", "", "--prefix", "--limit=2", "--print-value-only"]), ["3", "1"]);
    let sorted = ["get", "", "--prefix", "--print-value-only", "--order=DESCEND", "--sort-by=VALUE"];
    assert_eq!(etcd.lines(&sorted), ["3", "2", "1", "0"]);
    let by_key = ["get", "", "--prefix", "--keys-only", "--order=DESCEND", "--sort-by=KEY"];
    assert_eq!(etcd.lines(&by_key), ["c", "", "b/1", "", "b", "", "a", ""]);
    let counted = etcd.ok(&["get", "", "--prefix", "--limit=1", "-w", "fields"]);
    assert!(counted.contains("\"More\" : true") && counted.contains("\"Count\" : 4"), "{counted}");
    assert_eq!(etcd.lines(&["put", "a", "4", "--prev-kv"]), ["OK", "a", "3"]);
    assert_eq!(etcd.lines(&["get", "a", "--rev=2"]), ["a", "3"]);
    assert_eq!(etcd.lines(&["get", "a", "--consistency=s"]), ["a", "4"]);
    etcd.ok(&["put", "a", "--ignore-value"]);
    assert!(etcd.ok(&["get", "a", "-w", "fields"]).contains("\"Version\" : 3"));
    etcd.fails(&["put", "nothing", "--ignore-value"], "etcdserver: key not found");
    etcd.fails(&["get", "a", "--rev=1000"], "etcdserver: mvcc: required revision is a future revision");
    assert_eq!(etcd.lines(&["del", "--prev-kv", "a"]), ["1", "a", "4"]);
    assert_eq!(etcd.lines(&["del", "--prefix", "b"]), ["2"]);
    assert_eq!(etcd.lines(&["del", "--from-key", ""]), ["1"]);
    assert_eq!(etcd.ok(&["get", "", "--prefix"]), "");
    let header = etcd.ok(&["get", "a", "-w", "fields"]);
    for field in ["ClusterID", "MemberID", "RaftTerm"] {
        assert!(!header.contains(&format!("\"{field}\" : 0\n")), "{header}");
    }
    assert!(header.contains("\"Revision\" : 10"), "{header}");
}

#[test]
fn txn() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.ok(&["put", "k", "v"]);
    let run = |text: &str| etcd.run(&["txn"], text).unwrap();
    let done = run("value(\"k\") = \"v\"\nversion(\"k\") > \"0\"\n\nput k w\nget k\n\nput k x\n\n");
    assert_eq!(done, "SUCCESS\n\nOK\n\nk\nw\n");
    let done = run("mod(\"k\") < \"2\"\n\nput k y\n\ndel k\nget k\n\n");
    assert_eq!(done, "FAILURE\n\n1\n\n");
    let twice = etcd.run(&["txn"], "\nput a 1\nput a 2\n\n\n").unwrap_err();
    assert!(twice.contains("etcdserver: duplicate key given in txn request"), "{twice}");
    let many: String = (0..129).map(|n| format!("put a{n} 1\n")).collect();
    let many = etcd.run(&["txn"], &format!("\n{many}\n\n")).unwrap_err();
    assert!(many.contains("etcdserver: too many operations in txn request"), "{many}");
}

#[test]
fn watch() {
    let Some(etcd) = Etcd::start() else { return };
    etcd.ok(&["put", "w/a", "1"]);
    etcd.ok(&["put", "w/a", "2"]);
    let past = etcd.background(&["watch", "--rev=2", "--prefix", "w/"]);
    past.expect(&["PUT", "w/a", "1", "PUT", "w/a", "2"]);
    let prev = etcd.background(&["watch", "--rev=3", "--prev-kv", "w/a"]);
    prev.expect(&["PUT", "w/a", "1", "w/a", "2"]);
    etcd.ok(&["del", "w/a"]);
    past.expect(&["DELETE", "w/a", ""]);
    prev.expect(&["DELETE", "w/a", "2", "w/a", ""]);
    // Several watches, and progress, on one stream.
    let mut many = etcd.background(&["watch", "-i"]);
    many.send_input("watch w/x\nwatch w/y\n");
    let mut seen = Vec::new();
    for n in 0.. {
        // `etcdctl` does not report when a watch is established.
        etcd.ok(&["put", "w/x", &n.to_string()]);
        etcd.ok(&["put", "w/y", &n.to_string()]);
        while let Ok(line) = many.lines.recv_timeout(Duration::from_millis(200)) {
            seen.push(line);
        }
        if seen.iter().any(|line| line == "w/x") && seen.iter().any(|line| line == "w/y") {
            break;
        }
        assert!(n < 600, "{seen:?}");
    }
    many.send_input("progress\n");
    // Skip events that were still in flight. `line` panics if the notification never arrives.
    while !many.line().starts_with("progress notify: ") {}
    // Compacted revisions cannot be watched.
    etcd.ok(&["compact", "4"]);
    etcd.fails(&["watch", "--rev=2", "w/a"], "mvcc: required revision has been compacted");
}

#[test]
fn leases() {
    let Some(etcd) = Etcd::start() else { return };
    let granted = etcd.ok(&["lease", "grant", "600"]);
    let id = granted.split_whitespace().nth(1).unwrap().to_owned();
    assert!(granted.contains("granted with TTL(600s)"), "{granted}");
    etcd.ok(&["put", "l/a", "1", "--lease", &id]);
    etcd.ok(&["put", "l/b", "1", "--lease", &id]);
    let left = etcd.ok(&["lease", "timetolive", &id, "--keys"]);
    assert!(left.contains("granted with TTL(600s)") && left.contains("attached keys([l/a l/b])"), "{left}");
    assert_eq!(etcd.lines(&["lease", "list"]), ["found 1 leases", &id]);
    let kept = etcd.ok(&["lease", "keep-alive", "--once", &id]);
    assert!(kept.contains("keepalived with TTL(600)"), "{kept}");
    let running = etcd.background(&["lease", "keep-alive", &id]);
    assert!(running.line().contains("keepalived with TTL(600)"));
    assert!(etcd.ok(&["lease", "revoke", &id]).contains("revoked"));
    assert_eq!(etcd.ok(&["get", "--prefix", "l/"]), "");
    etcd.fails(&["lease", "revoke", &id], "etcdserver: requested lease not found");
    assert!(etcd.ok(&["lease", "timetolive", &id]).contains("already expired"));
    etcd.fails(&["lease", "grant", "9000000001"], "etcdserver: too large lease TTL");
    etcd.fails(&["put", "l/c", "1", "--lease", &id], "etcdserver: requested lease not found");
    // A lease that is not renewed expires.
    let id = etcd.ok(&["lease", "grant", "10"]).split_whitespace().nth(1).unwrap().to_owned();
    let gone = etcd.background(&["watch", "--rev=1", "l/short"]);
    etcd.ok(&["put", "l/short", "1", "--lease", &id]);
    gone.expect(&["PUT", "l/short", "1", "DELETE", "l/short", ""]);
}

#[test]
fn cluster_and_maintenance() {
    let Some(etcd) = Etcd::start() else { return };
    for n in 0..50 {
        etcd.ok(&["put", "m/a", &n.to_string()]);
    }
    // The result is printed to stderr.
    let health = etcd.command(&["endpoint", "health"]).output().unwrap();
    let health = String::from_utf8([health.stdout, health.stderr].concat()).unwrap();
    assert!(health.contains("is healthy"), "{health}");
    let status = etcd.ok(&["endpoint", "status", "-w", "fields"]);
    assert!(status.contains("\"Revision\" : 51"), "{status}");
    let member = status.lines().find_map(|line| line.strip_prefix("\"MemberID\" : ")).unwrap().to_owned();
    assert!(status.contains(&format!("\"Leader\" : {member}")), "{status}");
    assert!(status.contains("\"IsLearner\" : false"), "{status}");
    let list = etcd.ok(&["member", "list", "-w", "fields"]);
    assert!(list.contains(&format!("\"ClientURL\" : \"http://{}\"", etcd.endpoint)), "{list}");
    let hash =
        |rev: &str| etcd.ok(&["endpoint", "hashkv", "--rev", rev]).rsplit_once(", ").unwrap().1.to_owned();
    assert_eq!(hash("30"), hash("30"));
    assert_ne!(hash("30"), hash("31"));
    etcd.fails(&["endpoint", "hashkv", "--rev", "99"], "required revision is a future revision");
    assert_eq!(etcd.ok(&["compact", "--physical", "40"]), "compacted revision 40\n");
    etcd.fails(&["compact", "40"], "etcdserver: mvcc: required revision has been compacted");
    etcd.fails(&["compact", "99"], "etcdserver: mvcc: required revision is a future revision");
    etcd.fails(&["get", "m/a", "--rev=39"], "etcdserver: mvcc: required revision has been compacted");
    let before = hash("0");
    assert!(etcd.ok(&["defrag"]).contains("Finished defragmenting"));
    assert_eq!(etcd.lines(&["get", "m/a"]), ["m/a", "49"]);
    assert_eq!(hash("0"), before, "defragmentation should not change the data");
    assert_eq!(etcd.ok(&["alarm", "list"]), "");
    assert_eq!(etcd.ok(&["alarm", "disarm"]), "");
    etcd.fails(&["move-leader", "1234"], "etcdserver: bad leader transferee");
    etcd.fails(&["member", "remove", "1234"], "etcdserver: member not found");
    etcd.fails(&["member", "promote", "1234"], "etcdserver: member not found");
    etcd.fails(&["user", "list"], "use client certificates");
    etcd.fails(&["auth", "enable"], "use client certificates");
}

#[test]
fn snapshots() {
    let Some(etcd) = Etcd::start() else { return };
    for n in 0..300 {
        etcd.runtime.block_on(put(&etcd.store, &format!("s/{n}"), &"x".repeat(1_000)));
    }
    let file = etcd.scratch.path().join("snapshot.db");
    let saved = etcd.ok(&["snapshot", "save", file.to_str().unwrap()]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    let mut bytes = std::fs::read(&file).unwrap();
    let restore = |bytes: &[u8], dir: &std::path::Path| {
        snapshot::restore(&file, bytes, bytes.len() as u64, dir, snapshot::RestoreOptions::default(), |_| {})
    };
    let info = snapshot::verify(&file, &bytes[..], bytes.len() as u64).unwrap();
    assert_eq!((info.revision, info.keys), (301, 300));
    let restored = etcd.scratch.path().join("restored");
    restore(&bytes, &restored).unwrap();
    let exists = restore(&bytes, &restored);
    assert!(matches!(exists, Err(snapshot::SnapshotError::Exists { .. })));
    let hashes = etcd.runtime.block_on(async {
        let store = Embedded::open(EmbeddedConfig::new(Some(restored))).await.unwrap();
        let hashes = (etcd.store.hash_kv(0).await.unwrap(), store.hash_kv(0).await.unwrap());
        put(&store, "s/more", "1").await;
        store.shutdown().await;
        hashes
    });
    assert_eq!(hashes.0, hashes.1);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let damaged = restore(&bytes, &etcd.scratch.path().join("no"));
    assert!(matches!(damaged, Err(snapshot::SnapshotError::Corrupt { .. })), "{damaged:?}");
}

async fn put(store: &Embedded, key: &str, value: &str) {
    use coracle_store::{Kv, Op, PutRequest, TxnRequest};
    let put = Op::Put(PutRequest::new(key.to_owned(), value.to_owned()));
    store.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await.unwrap();
}

#[test]
fn quota() {
    let Some(etcd) = Etcd::start_with(|config| EmbeddedConfig { quota_bytes: 16 << 20, ..config }) else {
        return;
    };
    let value = "v".repeat(100_000);
    let mut written = 0;
    let refused = loop {
        match etcd.run(&["put", &format!("q/{written}")], &value) {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 400, "the quota must be reached");
    };
    assert!(refused.contains("etcdserver: mvcc: database space exceeded"), "{refused}");
    assert!(written > 50, "{written}");
    let alarm = etcd.ok(&["alarm", "list"]);
    assert!(alarm.contains("alarm:NOSPACE"), "{alarm}");
    etcd.fails(&["put", "small", "1"], "etcdserver: mvcc: database space exceeded");
    etcd.fails(&["lease", "grant", "60"], "etcdserver: mvcc: database space exceeded");
    assert!(etcd.ok(&["endpoint", "status", "-w", "fields"]).contains("NOSPACE"));
    assert_eq!(etcd.lines(&["get", "q/0", "--keys-only"]), ["q/0", ""], "reads should still work");
    assert_eq!(etcd.lines(&["del", "--prefix", "q/"]), [written.to_string()], "deletes should still work");
    let revision = written + 2;
    etcd.ok(&["compact", "--physical", &revision.to_string()]);
    etcd.ok(&["defrag"]);
    // The store may already have cleared the alarm.
    etcd.ok(&["alarm", "disarm"]);
    assert_eq!(etcd.ok(&["alarm", "list"]), "");
    etcd.ok(&["put", "small", "1"]);
}

#[test]
fn elect_and_lock() {
    let Some(etcd) = Etcd::start() else { return };
    let leader = etcd.background(&["elect", "e", "one"]);
    assert!(leader.line().starts_with("e/"));
    assert_eq!(leader.line(), "one");
    let second = etcd.background(&["elect", "e", "two"]);
    let observer = etcd.background(&["elect", "--listen", "e"]);
    assert!(observer.line().starts_with("e/"));
    assert_eq!(observer.line(), "one");
    interrupt(&leader);
    assert!(second.line().starts_with("e/"));
    assert_eq!(second.line(), "two", "the next candidate should be elected");
    let held = etcd.background(&["lock", "l"]);
    assert!(held.line().starts_with("l/"));
    let waiting = etcd.background(&["lock", "l", "echo", "mine"]);
    assert!(waiting.lines.recv_timeout(Duration::from_millis(500)).is_err(), "the lock should still be held");
    interrupt(&held);
    assert_eq!(waiting.line(), "mine");
}

/// Sends SIGINT.
fn interrupt(background: &Background) {
    let pid = background.child.id().to_string();
    let status = Command::new("kill").args(["-INT", &pid]).status().unwrap();
    assert!(status.success());
}

#[test]
fn shutdown_closes_open_streams() {
    let Some(mut etcd) = Etcd::start() else { return };
    etcd.ok(&["put", "x", "1"]);
    let watching = etcd.background(&["watch", "--rev=1", "x"]);
    watching.expect(&["PUT", "x", "1"]);
    etcd.shutdown.cancel();
    let served = etcd.served.take().unwrap();
    let stopped = etcd.runtime.block_on(async { tokio::time::timeout(TIMEOUT, served).await });
    stopped.expect("open watches should not block shutdown").unwrap();
}

/// Three servers that each serve the API.
#[test]
fn several_servers() {
    let Some(tool) = etcdctl() else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().worker_threads(2).build().unwrap();
    let shutdown = CancellationToken::new();
    let (mut cluster, endpoints) = runtime.block_on(async {
        let cluster = harness::Cluster::start(3, harness::Disk::Files).await;
        let mut endpoints = Vec::new();
        for member in cluster.members.values() {
            harness::until(async || member.members().iter().all(|m| !m.client_urls.is_empty())).await;
            let config = Config { listen: "127.0.0.1:0".parse().unwrap(), tls: None, client_urls: vec![] };
            let server = Server::new(member.clone(), config).await.unwrap();
            endpoints.push(server.local_addr().to_string());
            tokio::spawn(server.run(shutdown.clone()));
        }
        (cluster, endpoints)
    });
    let run = |endpoints: &str, args: &[&str]| -> String {
        let mut command = Command::new(&tool);
        let output =
            command.env("ETCDCTL_API", "3").args(["--endpoints", endpoints]).args(args).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "etcdctl {args:?}: {text}");
        text
    };
    let all = endpoints.join(",");
    let list = run(&endpoints[2], &["member", "list"]);
    for name in ["m1", "m2", "m3"] {
        let line = format!(", started, {name}, https://{name}:1, http://{name}:2379, false");
        assert!(list.contains(&line), "{list}");
    }
    for (n, endpoint) in endpoints.iter().enumerate() {
        run(endpoint, &["put", "k", &n.to_string()]);
        assert_eq!(run(endpoint, &["get", "k", "--print-value-only"]), format!("{n}\n"));
    }
    let lease = run(&endpoints[1], &["lease", "grant", "600"]).split_whitespace().nth(1).unwrap().to_owned();
    run(&endpoints[2], &["put", "leased", "1", "--lease", &lease]);
    assert!(
        run(&endpoints[2], &["lease", "timetolive", &lease, "--keys"]).contains("attached keys([leased])")
    );
    // Members with the same data report the same hash.
    let revision = run(&endpoints[0], &["get", "k", "-w", "fields"]);
    assert!(revision.contains("\"Revision\" : 5"), "{revision}");
    for endpoint in &endpoints {
        run(endpoint, &["get", "k"]);
    }
    let hashes = run(&all, &["endpoint", "hashkv", "--rev", "5"]);
    let hashes: std::collections::BTreeSet<&str> =
        hashes.lines().map(|line| line.rsplit_once(", ").unwrap().1).collect();
    assert_eq!(hashes.len(), 1, "{hashes:?}");
    // Leadership moves to the requested member.
    let leader = runtime.block_on(cluster.leader());
    let to = leader % 3 + 1;
    let moved = run(&all, &["move-leader", &format!("{to:x}")]);
    assert!(moved.contains("Leadership transferred"), "{moved}");
    assert_eq!(runtime.block_on(cluster.leader()), to);
    // The cluster keeps working after a member is removed.
    let gone = to % 3 + 1;
    let removed = run(&endpoints[to as usize - 1], &["member", "remove", &format!("{gone:x}")]);
    assert!(removed.contains("removed from cluster"), "{removed}");
    run(&endpoints[to as usize - 1], &["put", "k", "after"]);
    // A replacement is promoted as soon as it has caught up.
    let at = &endpoints[to as usize - 1];
    let id_of = |added: &str| {
        assert!(added.contains("added to cluster"), "{added}");
        added.split_whitespace().nth(1).unwrap().to_owned()
    };
    let id = id_of(&run(at, &["member", "add", "m4", "--peer-urls=https://m4:1"]));
    assert!(run(at, &["member", "list"]).contains(", unstarted, , https://m4:1, , "));
    let number = u64::from_str_radix(&id, 16).unwrap();
    let started = format!(", started, m{number}, https://m4:1, http://m{number}:2379, false");
    runtime.block_on(async {
        cluster.open_added(number, "m4:1").await;
        harness::until(async || run(at, &["member", "list"]).contains(&started)).await;
    });
    // An unstarted member's address can be updated, but it cannot be promoted.
    let id = id_of(&run(at, &["member", "add", "m5", "--learner", "--peer-urls=https://m5:1"]));
    assert!(run(at, &["member", "list"]).contains(", unstarted, , https://m5:1, , true"));
    let updated = run(at, &["member", "update", &id, "--peer-urls=https://m6:1"]);
    assert!(updated.contains("updated in cluster"), "{updated}");
    assert!(run(at, &["member", "list"]).contains("https://m6:1"));
    let promoted = Command::new(&tool)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", at, "member", "promote", &id])
        .output()
        .unwrap();
    let why = String::from_utf8(promoted.stderr).unwrap();
    assert!(why.contains("can only promote a learner member which is in sync with leader"), "{why}");
    shutdown.cancel();
    runtime.block_on(cluster.stop());
}

/// `etcdctl` sends a URL endpoint as the `:authority` of per-member requests.
#[test]
fn endpoints_may_be_urls() {
    let Some(mut etcd) = Etcd::start() else { return };
    etcd.endpoint = format!("http://{}", etcd.endpoint);
    etcd.ok(&["put", "a", "b"]);
    for command in
        [&["endpoint", "status"][..], &["endpoint", "hashkv"], &["endpoint", "health"], &["defrag"]]
    {
        etcd.ok(command);
    }
    let members = etcd.ok(&["member", "list"]);
    etcd.ok(&["move-leader", members.split(',').next().unwrap()]);
    assert_eq!(etcd.lines(&["get", "a"]), ["a", "b"]);
}
