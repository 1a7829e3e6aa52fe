//! `coracle backup` and scheduled backups, following `docs/operations/backup-and-restore.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use coracle_test_support::tool;

use crate::harness::{Cluster, Process, SERVERS, Steps};

const PAGE: &str = "backup-and-restore.md";
const HELLO: &str = concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/hello.wasm");
const CREATE_SECRET: &str = "kubectl create secret generic precious --from-literal a=b";
const READ_SECRET: &str = "kubectl get secret precious -o jsonpath={.data.a} | base64 -d";

/// A script that succeeds if the agent on this machine has the files of the pod `name`.
fn has_pod(name: &str) -> String {
    format!("ls -d .local/share/coracle/*/logs/default_{name}_*")
}

/// Runs a pod that increments a counter in its default key-value store, and waits for it to print `count`.
async fn count_run(machines: &Cluster, name: &str, count: u32) {
    let flags = "--image coracle.local/samples/counter --labels app=counter --restart Never";
    machines.sh_on("server-1", &format!("kubectl run {name} {flags}"));
    machines.retry("server-1", &format!("kubectl logs {name} | grep ' {count}$'")).await;
}

#[tokio::test]
async fn restores_a_cluster_that_lost_every_server() {
    let Some(mut machines) = Cluster::highly_available() else { return };
    machines.sh_on("server-1", &format!("{CREATE_SECRET}; coracle image push {HELLO} default/app:v1"));
    for pod in ["kept", "deleted-later"] {
        machines.retry("server-1", &Cluster::run_pod(pod, "coracle.local/samples/hello", "agent-1")).await;
    }
    count_run(&machines, "before-backup", 1).await;
    let mut steps = Steps::read(PAGE, "Create a backup");
    machines.sh_on("server-1", &steps.next());
    assert!(machines.sh_on("server-1", &steps.next()).contains("backup.tar is intact"));
    let archive = machines.home("server-1").join("backup.tar");
    assert_eq!(archive.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let archive = fs::read(archive).unwrap();

    count_run(&machines, "after-backup", 2).await;
    machines.sh_on("server-1", "kubectl delete pod deleted-later");
    machines
        .retry("server-1", &Cluster::run_pod("created-later", "coracle.local/samples/hello", "agent-1"))
        .await;
    machines.sh_on("agent-1", &has_pod("created-later"));
    SERVERS.iter().for_each(|server| machines.destroy(server));

    fs::write(machines.home("server-1").join("backup.tar"), archive).unwrap();
    let mut steps = Steps::read(PAGE, "Restore a backup");
    machines.sh_on("server-1", &steps.next());
    machines.start_command("server-1", &steps.next());
    machines.sh_on("server-1", &steps.next());
    let token = machines.sh_on("server-1", &steps.next());
    let join = steps.next().replace("TOKEN", &token);
    machines.start_command("server-2", &join);
    machines.start_command("server-3", &join.replace("192.0.2.2", "192.0.2.3"));

    assert_eq!(machines.sh_on("server-3", READ_SECRET), "b");
    machines.retry("server-3", "kubectl logs kept && kubectl logs deleted-later").await;
    machines.retry("agent-1", &format!("! {}", has_pod("created-later"))).await;
    machines.retry("server-2", &Cluster::run_pod("pushed", "coracle.local/default/app:v1", "agent-2")).await;
    count_run(&machines, "after-restore", 2).await;
    let restarts = "kubectl get pod kept -o jsonpath={.status.containerStatuses[0].restartCount}";
    assert_eq!(machines.sh_on("server-1", restarts), "0");
}

#[tokio::test]
async fn backs_up_a_killed_server_without_quorum_and_without_modifying_it() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    machines.start_server("server-1", "");
    let token = machines.sh_on("server-1", "coracle join-token create");
    machines.start_server("server-2", &format!("--join https://192.0.2.1:6443 --token {token}"));
    machines.sh_on("server-2", CREATE_SECRET);
    machines.sh_on(
        "server-2",
        "coracle admin token create ci --role view; coracle admin token create old --role view",
    );
    machines.sh_on("server-2", "coracle admin token revoke old");
    machines.destroy("server-1");
    let online = machines.sh_on("server-2", "coracle backup create --output online.tar 2>&1");
    assert!(online.contains("no quorum"), "{online}");
    machines.kill("server-2");
    let again = "coracle backup create --output online.tar";
    assert!(machines.failure("server-2", again).contains("online.tar already exists"));
    machines.sh_on("server-2", &format!("{again} --overwrite"));

    let checksums = "sha256sum .local/share/coracle/store/*";
    let before = machines.sh_on("server-2", checksums);
    let archive = machines.sh_on("server-2", "coracle backup create");
    assert_eq!(machines.sh_on("server-2", checksums), before);
    assert!(machines.sh_on("server-2", "coracle backup list").contains(&archive));

    let corrupt_key =
        "cp -a .local/share/coracle copy; : > copy/pki/sa.key; coracle backup create --data-dir copy";
    assert!(machines.failure("server-2", corrupt_key).contains("sa.key is corrupt"));

    let restore = |archive: &str| format!("coracle backup restore {archive}");
    assert!(machines.failure("server-2", &restore(&archive)).contains("pass --force"));
    machines.sh_on("server-2", &format!("head -c -600 {archive} > truncated.tar"));
    assert!(machines.failure("server-2", &restore("truncated.tar --force")).contains("truncated"));
    assert_eq!(machines.sh_on("server-2", checksums), before);

    let printed = machines.sh_on("server-2", &restore(&format!("{archive} --force")));
    assert!(printed.contains("access token ci in namespace default"), "{printed}");
    assert!(printed.contains("join token ") && !printed.contains("token old"), "{printed}");
    machines.start_server("server-2", "");
    assert_eq!(machines.sh_on("server-2", READ_SECRET), "b");
    assert!(machines.failure("server-2", &restore(&format!("{archive} --force"))).contains("in use"));
}

#[tokio::test]
async fn every_server_serves_scheduled_and_manual_volume_backups() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    machines.start_server("server-1", "--backup-interval 2s");
    let token = machines.sh_on("server-1", "coracle join-token create");
    machines.start_server(
        "server-2",
        &format!("--join https://192.0.2.1:6443 --token {token} --backup-interval 0s"),
    );
    let join = machines.agent_join_flags();
    machines.start_agent("agent-1", &join);
    machines.sh_on("server-1", &format!("coracle deploy {HELLO} --name web --volume 1Mi"));
    let annotate = Steps::read("volume-backups.md", "Scheduled backups").next();
    machines.sh_on("server-1", &annotate.replace("pvc data", "--overwrite pvc web-data"));
    machines.retry("server-1", "kubectl get pvc web-data -o yaml | grep last-backup").await;
    machines.sh_on("server-1", "coracle backup list --volumes | grep web-data");

    let mut steps = Steps::read("volume-backups.md", "Back up an application");
    let create = steps.next();
    let list = steps.next();
    let download = steps.next();
    let corrupt = "cd .local/share/coracle/*/kubelet/local-path/* && mkdir -p .coracle-db && seq 999 > .coracle-db/a.sqlite";
    machines.sh_on("agent-1", corrupt);
    let name = machines.sh_on("server-2", &create);
    machines.retry("server-1", "kubectl events --for pvc/web-data | grep CorruptDatabase").await;
    machines.kill("agent-1");
    machines.retry("server-1", &format!("{list} | grep {name}")).await;
    machines.retry("server-2", &format!("{list} | grep scheduled-server-1")).await;
    machines.sh_on("server-1", &format!("{download} {name} && tar tzf web.tar.gz"));
    machines.retry("server-1", "kubectl events --for pvc/web-data | grep BackupFailed").await;
}

#[tokio::test]
async fn servers_copy_volume_backups_instead_of_reading_the_node_again() {
    let (Some(mut machines), Some(_)) = (Cluster::machines_with_kubectl(), tool("age")) else { return };
    let key = machines.sh_on("server-1", "age-keygen 2>/dev/null | age-keygen -y");
    let flags = format!("--backup-destination backups --backup-recipient {key}");
    machines.start_server("server-1", &format!("{flags} --backup-interval 0s"));
    let join = machines.agent_join_flags();
    machines.start_agent("agent-1", &join);
    machines.sh_on("server-1", &format!("coracle deploy {HELLO} --name web --sqlite default"));
    machines.sh_on("server-1", "coracle app sql -a web 'CREATE TABLE t (a)'");

    // Encryption is randomized, so only a copy has the digest of an earlier file.
    let create = "coracle app backup create -a web >/dev/null";
    let digest = "grep -o 'fileDigest.:.[0-9a-f]*' backups/volumes/*/*/*/latest-server-1.json";
    let back_up = format!("{create} && {digest}");
    let first = machines.sh_on("server-1", &back_up);
    assert_eq!(machines.sh_on("server-1", &back_up), first, "an unchanged volume was transferred");
    machines.sh_on("server-1", "coracle app sql -a web 'INSERT INTO t VALUES (1)'");
    assert_ne!(machines.sh_on("server-1", &back_up), first);

    // A copy from another server has the time of its original.
    let token = machines.sh_on("server-1", "coracle join-token create");
    let join = format!("--join https://192.0.2.1:6443 --token {token}");
    machines.start_server("server-2", &format!("{join} {flags} --backup-interval 3s"));
    let times = "coracle app backup list -a web | grep -o 'T[0-9.]*Z-'";
    machines.retry("server-1", &format!("{create} && {times} | sort | uniq -d | grep .")).await;
}

/// A running SeaweedFS server.
struct SeaweedFs {
    _process: Process,
}

impl Drop for SeaweedFs {
    /// Removes the sockets that it creates at fixed paths, which would block other users' servers.
    fn drop(&mut self) {
        for name in ["master-grpc-19333", "volume-grpc-18080", "filer-grpc-18888", "s3-grpc-18333"] {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{name}.sock"));
        }
    }
}

/// Starts SeaweedFS with the bucket `backups` on `server-4`, and configures all machines to use it.
async fn start_s3(machines: &mut Cluster) -> Option<SeaweedFs> {
    let weed = tool("weed")?;
    let ip = machines.ip("server-4");
    let dir = machines.home("server-4");
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "test-id"),
        ("AWS_SECRET_ACCESS_KEY", "test-secret"),
        ("AWS_ENDPOINT_URL", &format!("http://{ip}:8333")),
    ] {
        machines.environment.insert(name, value.to_owned());
    }
    let mut command = Command::new(weed);
    command.args(["server", "-s3", "-dir=.", "-master.volumeSizeLimitMB=64", "-volume.minFreeSpace=1MiB"]);
    command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", &format!("-ip={ip}")]);
    command.current_dir(&dir).env("TMPDIR", &dir).envs(&machines.environment);
    let process = Process::spawn_unrecorded(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let server = SeaweedFs { _process: process };
    let create_bucket = "curl -fsS -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
                         -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY $AWS_ENDPOINT_URL/backups";
    machines.retry("server-4", create_bucket).await;
    Some(server)
}

#[tokio::test]
async fn restores_a_scheduled_backup_from_s3_with_only_the_private_key() {
    let (Some(mut machines), Some(_), Some(_)) =
        (Cluster::machines_with_kubectl(), tool("age"), tool("curl"))
    else {
        return;
    };
    let Some(_s3) = start_s3(&mut machines).await else { return };
    let unencrypted = machines.failure("server-1", "coracle server --backup-destination s3://backups/prod");
    assert!(unencrypted.contains("--backup-recipient"), "{unencrypted}");

    let mut steps = Steps::read(PAGE, "Store encrypted backups in S3");
    let key = machines.sh_on("server-2", &steps.next());
    let server = steps.next().replace("PUBLIC_KEY", &key);
    machines.start_command("server-1", &format!("{server} --backup-interval 2s --backup-retention 2"));
    machines.sh_on("server-1", CREATE_SECRET);
    let manual = machines.retry("server-1", &steps.next().replace("PUBLIC_KEY", &key)).await;
    let manual = manual.lines().next().unwrap();
    machines.sh_on("server-2", &steps.next().replace("ARCHIVE_URL", manual));
    assert!(machines.failure("server-2", &format!("coracle backup verify {manual}")).contains("--identity"));

    // Once the backups that exist now have expired, the remaining ones contain the Secret.
    let scheduled = "coracle backup list --destination s3://backups/prod | grep -o 's3://.*scheduled.*'";
    let first = machines.retry("server-1", scheduled).await;
    machines.retry("server-1", &format!("test $({scheduled} | grep -cvF '{first}') = 2")).await;
    machines.retry("server-1", &format!("test $({scheduled} | wc -l) = 2")).await;
    let events = Steps::read(PAGE, "Scheduled backups").next();
    machines.retry("server-1", &format!("{events} | grep BackupCreated")).await;

    // The standard tools can read an archive.
    let local =
        machines.sh_on("server-1", &format!("coracle backup create --destination /$PWD --recipient {key}"));
    let entries = machines.sh_on("server-2", &format!("age -d -i backup-key.txt {local} | tar t"));
    assert!(entries.contains("pki/ca.key\n") && entries.contains("store.snapshot\n"), "{entries}");

    machines.destroy("server-1");
    machines.sh_on("server-2", &format!("coracle backup verify {manual} -i backup-key.txt"));
    machines.sh_on("server-2", &format!("coracle backup restore $({scheduled} | tail -1) -i backup-key.txt"));
    let flags =
        format!("--backup-interval 0s --backup-destination s3://backups/prod --backup-recipient {key}");
    machines.start_server("server-2", &flags);
    assert_eq!(machines.sh_on("server-2", READ_SECRET), "b");
    restore_an_encrypted_volume(&mut machines).await;
}

/// Requires `server-2` to store encrypted backups in S3, and to have the private key.
async fn restore_an_encrypted_volume(machines: &mut Cluster) {
    let token = machines.sh_on("server-2", "coracle join-token create --agent");
    machines.start_agent("agent-1", &format!("--server https://192.0.2.2:6443 --token {token}"));
    let sql = |sql: &str| format!("coracle app sql -a web '{sql}'");
    machines.retry("server-2", "kubectl wait --for condition=Ready node/agent-1").await;
    machines.sh_on("server-2", &format!("coracle deploy {HELLO} --name web --sqlite default"));
    machines.sh_on("server-2", &sql("CREATE TABLE t AS SELECT 42 AS a"));
    let name = machines.sh_on("server-2", "coracle app backup create -a web");
    machines.sh_on(
        "server-2",
        &format!("coracle backup list --volumes --destination s3://backups/prod | grep {name}"),
    );
    machines.sh_on("server-2", &sql("DROP TABLE t"));

    assert!(machines.failure("server-2", "coracle app restore -a web").contains("--identity"));
    let restore = "coracle app restore -a web --identity backup-key.txt";
    machines.sh_on("server-2", restore);
    assert!(machines.sh_on("server-2", &sql("SELECT a FROM t")).contains("42"));

    // The claim records a newer backup than the available one, as it does while a server is down.
    machines.sh_on(
        "server-2",
        "kubectl annotate --overwrite pvc web-data backup.coracle.dev/last-backup=2100-01-01T00:00:00Z",
    );
    for command in
        [restore, "kubectl create --raw /coracle/v1/namespaces/default/apps/web/restore -f /dev/null"]
    {
        let error = machines.failure("server-2", command);
        assert!(error.contains(&format!("the older backup {name}")), "{error}");
    }
}

#[tokio::test]
async fn reports_scheduled_backups_across_failures_and_restarts() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    let metric =
        |name: &str| format!("kubectl get --raw /metrics | sed -n 's/^coracle_backup_{name} //p' | grep .");
    let last_success = metric("last_success_timestamp_seconds");
    machines.sh_on("server-1", "touch not-a-directory");
    machines.start_server("server-1", "--backup-interval 1s --backup-destination not-a-directory");
    machines
        .retry(
            "server-1",
            "kubectl events --for namespace/kube-system | grep 'BackupFailed.*not-a-directory'",
        )
        .await;
    machines.retry("server-1", &metric("last_failure_timestamp_seconds")).await;
    assert_ne!(machines.sh_on("server-1", &metric("attempts_total{result=\"failure\"}")), "0");
    machines.failure("server-1", &last_success);
    let status: serde_json::Value =
        serde_json::from_str(&machines.sh_on("server-1", "kubectl get --raw /coracle/v1/server")).unwrap();
    let message = status["backups"]["lastFailure"]["message"].to_string();
    assert!(message.contains("not-a-directory"), "{status}");

    machines.sh_on("server-1", "rm not-a-directory");
    let before: u64 = machines.retry("server-1", &last_success).await.parse().unwrap();
    machines.stop_machine("server-1");
    machines.start_server("server-1", "--backup-interval 24h --backup-destination not-a-directory");
    let after: u64 = machines.retry("server-1", &last_success).await.parse().unwrap();
    let next: u64 = machines.retry("server-1", &metric("next_timestamp_seconds")).await.parse().unwrap();
    assert!(after >= before && next > after + 86_000, "{before} {after} {next}");
    assert_eq!(machines.sh_on("server-1", &metric("attempts_total{result=\"success\"}")), "0");
}

// Threat model: Cluster backups
#[tokio::test]
async fn read_access_to_everything_does_not_permit_backups() {
    let Some(mut machines) = Cluster::machines_with_kubectl() else { return };
    machines.start_server("server-1", "");
    machines.sh_on(
        "server-1",
        "kubectl create clusterrole reader --verb get,list,watch --resource '*.*'
         kubectl create clusterrolebinding reader --clusterrole reader --user reader",
    );
    machines.retry("server-1", "kubectl --as reader get secrets").await;
    let denied =
        machines.failure("server-1", "kubectl --as reader create --raw /coracle/v1/backup -f /dev/null");
    assert!(denied.contains("Forbidden"), "{denied}");
}

#[tokio::test]
async fn backs_up_keys_of_a_server_with_an_external_etcd() {
    let (Some(mut machines), Some(_)) = (Cluster::machines_with_kubectl(), tool("etcd")) else { return };
    let etcd = "exec etcd --listen-client-urls http://192.0.2.4:2379 --advertise-client-urls http://192.0.2.4:2379 \
                --listen-peer-urls http://192.0.2.4:2380 2>/dev/null";
    let _etcd = Process::spawn(&mut machines.script_on("server-4", etcd));
    machines.retry("server-4", "curl -fsS http://192.0.2.4:2379/health | grep true").await;
    let keys = serde_json::json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [
            {"aesgcm": {"keys": [{"name": "custom", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}},
        ]}],
    });
    fs::write(machines.home("server-1").join("keys.json"), keys.to_string()).unwrap();
    let datastore = "--datastore-endpoints http://192.0.2.4:2379";
    machines.start_server("server-1", &format!("{datastore} --encryption-provider-config keys.json"));
    machines.sh_on("server-1", CREATE_SECRET);
    let archive = machines.home("server-2").join("backup.tar");
    let create = format!("coracle backup create --output {} 2>&1", archive.display());
    assert!(machines.sh_on("server-1", &create).contains("external etcd"));
    machines.stop_machine("server-1");
    fs::remove_file(&archive).unwrap();
    assert!(machines.sh_on("server-1", &create).contains("external etcd"));

    fs::remove_dir_all(machines.home("server-1")).unwrap();
    let printed = machines.sh_on("server-2", "coracle backup restore backup.tar 2>&1");
    let (_, flag) = printed.split_once("hint: start the server with ").unwrap();
    machines.start_server("server-2", &format!("{datastore} {flag}"));
    assert_eq!(machines.sh_on("server-2", READ_SECRET), "b");
}
