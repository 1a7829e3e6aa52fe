//! Several servers as separate processes: joining, losing one, backups.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use kube::Api;
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{
    Cluster, Process, TIMEOUT, client_of, coracle, expect_exit, failure, output, retry, try_stdout,
};

/// Retries a command until it succeeds and returns its output.
fn eventually(data: &Path, arguments: &[&str]) -> String {
    retry(&arguments.join(" "), || try_stdout(&mut coracle(data, arguments)))
}

/// Returns the IDs and names of the members with this role.
fn members_with_names(data: &Path, role: &str) -> Vec<(String, String)> {
    let listed = eventually(data, &["admin", "store", "member", "list"]);
    let rows = listed.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row[1] == role).map(|row| (row[0].to_owned(), row[2].to_owned())).collect()
}

fn members(data: &Path, role: &str) -> Vec<String> {
    members_with_names(data, role).into_iter().map(|(id, _)| id).collect()
}

/// Stops the leader under write load and asserts that no write fails.
fn stop_cleanly(leader: &mut Process, other: &Path) {
    std::thread::scope(|scope| {
        let stopping = scope.spawn(|| leader.stop_with(Signal::TERM));
        let mut after = 0;
        while after < 3 {
            after += usize::from(stopping.is_finished());
            output(other, &["join-token"]);
        }
        assert!(stopping.join().unwrap().success());
    });
}

/// Asserts that controllers are running: a new namespace gets its ServiceAccount.
fn assert_controllers_run(data: &Path) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let work = async {
        let client = client_of(data).await;
        let space: Namespace = serde_json::from_value(json!({"metadata": {"name": "after"}})).unwrap();
        Api::<Namespace>::all(client.clone()).create(&Default::default(), &space).await.unwrap();
        let accounts = Api::<ServiceAccount>::namespaced(client, "after");
        while accounts.get_opt("default").await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, work).await })
        .expect("no server runs controllers");
}

#[test]
fn three_servers_survive_member_loss_and_replacement() {
    let cluster = Cluster::machines();
    let name = |n: usize| format!("server-{n}");
    let at = |n: usize| cluster.data(&name(n));
    let mut first = cluster.launch_server(&[]);
    let token = eventually(&at(1), &["join-token"]).trim().to_owned();
    let join = |n: usize, through: usize| {
        let flags = ["--join", &cluster.url_of(through - 1), "--token", &token];
        Process::start(&mut cluster.server_command(&name(n), &flags))
    };
    let second = join(2, 1);
    let third = join(3, 2);
    assert_eq!((members(&at(3), "leader").len(), members(&at(3), "voter").len()), (1, 2));

    // A write to one server is visible on another.
    eventually(&at(2), &["join-token", "create", "--ttl", "7"]);
    assert_eq!(eventually(&at(3), &["join-token", "list"]).lines().count(), 3);

    // Kill the leader; the others keep serving.
    let dead = members(&at(2), "leader").remove(0);
    first.stop_with(Signal::KILL);
    eventually(&at(2), &["join-token"]);
    assert_eq!(eventually(&at(3), &["join-token", "list"]).lines().count(), 4);
    assert_controllers_run(&at(3));

    // It can rejoin, or be removed and replaced.
    drop(first);
    let mut back = cluster.launch_server(&[]);
    assert_eq!(eventually(&at(1), &["join-token", "list"]).lines().count(), 4);
    assert!(back.stop_with(Signal::TERM).success());
    eventually(&at(2), &["admin", "store", "member", "remove", &dead]);
    let fourth = join(4, 3);
    assert_eq!(members(&at(4), "voter").len(), 2);
    let all = eventually(&at(4), &["admin", "store", "member", "list"]);
    assert!(!all.contains(&dead), "{all}");

    // Stopping the leader cleanly fails no write.
    let mut servers = [("server-2", second), ("server-3", third), ("server-4", fourth)];
    let leader_name = members_with_names(&at(4), "leader").remove(0).1;
    let other = if leader_name == "server-4" { 3 } else { 4 };
    let leader = servers.iter_mut().find(|(name, _)| *name == leader_name).unwrap();
    stop_cleanly(&mut leader.1, &at(other));
    let tokens = eventually(&at(other), &["join-token", "list"]).lines().count();
    drop(servers);

    // All servers restart together with their data intact.
    let again = [2, 3, 4].map(|n| Process::spawn(&mut cluster.server_command(&name(n), &[])));
    assert!(again.iter().all(|server| server.has_started().unwrap()));
    assert_eq!(eventually(&at(3), &["join-token", "list"]).lines().count(), tokens);
}

#[test]
fn rejected_join_reports_reason() {
    let cluster = Cluster::machines();
    let [one, other, new] = ["server-1", "stranger", "new"].map(|name| cluster.data(name));
    let stranger = Process::start(&mut cluster.server_command("stranger", &[]));
    let foreign = eventually(&other, &["join-token"]).trim().to_owned();
    drop(stranger);

    let _server = cluster.launch_server(&[]);
    let server_url = cluster.url();
    let token = eventually(&one, &["join-token"]).trim().to_owned();
    let with = |url: &str, token: &str| {
        expect_exit(1, &mut cluster.server_command("new", &["--join", url, "--token", token])).1
    };
    assert!(with(&server_url, "abc").contains("invalid join token"));
    assert!(with("http://127.0.0.1:1", &token).contains("https://"));
    assert!(with("https://127.0.0.1:1", &token).contains("failed to connect to the server"));
    assert!(with(&server_url, &foreign).contains("CA pinned by the join token"));
    let id = token.split('.').nth(2).unwrap().to_owned();
    assert!(with(&server_url, &token.replace(&id, "aaaaaa")).contains("Unauthorized"));
    eventually(&one, &["join-token", "revoke", &id]);
    assert!(with(&server_url, &token).contains("Unauthorized"));
    assert!(!new.join("store").exists(), "a failed join should leave no files");
}

#[test]
fn backup_of_a_stopped_server_is_complete() {
    let cluster = Cluster::machines();
    let [old, new] = ["server-1", "new"].map(|name| cluster.data(name));
    let file = cluster.path("backup.tar");
    let file = file.to_str().unwrap();
    let mut server = cluster.launch_server(&[]);
    eventually(&old, &["join-token"]);
    assert!(server.stop_with(Signal::TERM).success());
    eventually(&old, &["backup", "create", "--output", file]);
    assert!(eventually(&old, &["backup", "verify", file]).contains("is intact"));
    assert!(failure(&old, &["backup", "restore", file]).contains("new directory"));
    eventually(&new, &["backup", "restore", file]);
    // Tokens are Secrets, encrypted with the old cluster's keys.
    let restored = Process::start(&mut cluster.server_command("new", &[]));
    assert_eq!(eventually(&new, &["join-token", "list"]).lines().count(), 2);
    drop(restored);

    std::fs::write(file, "no archive").unwrap();
    assert!(failure(&old, &["backup", "verify", file]).contains("invalid archive"));
}
