//! End-to-end tests of `coracle up`: startup, failures and shutdown.

use std::fs::File;
use std::io::Read as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::harness::{
    Cluster, Process, coracle, expect_exit, failure, output, retry, unique_ip, wait_for_response,
};

const HELLO: &str = concat!(env!("CORACLE_ROOT"), "wasm-samples/hello.yaml");

fn up_command(ip: Ipv4Addr, data: &Path, more: &[&str]) -> Command {
    let mut command = coracle(data, &["up", "--port", "0", "--node-ip", &ip.to_string()]);
    command.arg("--data-dir").arg(data).args(more);
    command
}

fn wait_for_hello(ip: Ipv4Addr) {
    wait_for_response(&format!("{ip}:30080"), &|response| response.starts_with("HTTP/1.1 200"));
}

#[test]
fn up_prints_endpoints_and_stops_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let ip = unique_ip();
    let mut up = Process::start(&mut up_command(ip, dir.path(), &["-f", HELLO]));
    let ready = up.wait_for_line("ready in ");
    assert!(ready.ends_with(" ms"), "{ready}");
    assert!(up.wait_for_line("kubeconfig: ").ends_with("/kubeconfig"));
    let export = up.wait_for_line("export KUBECONFIG=");
    assert!(export.ends_with("/kubeconfig"));
    let service = up.wait_for_line("service default/hello: ");
    assert_eq!(service, format!("http://{ip}:30080/"));
    wait_for_hello(ip);
    let started_at = Instant::now();
    let status = up.stop_with(Signal::TERM);
    assert_eq!(status.code(), Some(0));
    assert!(started_at.elapsed() < Duration::from_secs(60), "stopping took {:?}", started_at.elapsed());
}

#[test]
fn prints_phases_only_on_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&screen).unwrap();
    unlockpt(&screen).unwrap();
    let terminal = ptsname(&screen, Vec::new()).unwrap().into_string().unwrap();
    let terminal = File::options().write(true).open(terminal).unwrap();
    let mut up = Process::start(up_command(unique_ip(), dir.path(), &[]).stderr(terminal));
    assert_eq!(up.stop_with(Signal::TERM).code(), Some(0));
    let mut printed = Vec::new();
    // Reading a pty with no writer left returns an error instead of EOF.
    let _ = File::from(screen).read_to_end(&mut printed);
    let printed = String::from_utf8(printed).unwrap();
    let phases: Vec<&str> = printed.lines().filter_map(|line| Some(line.split_once(" ms  ")?.1)).collect();
    assert_eq!(
        phases,
        ["opened store", "API server is ready", "started nodes", "nodes are Ready"],
        "{printed}"
    );

    let file = dir.path().join("stderr");
    let log = File::create(&file).unwrap();
    let mut up = Process::start(up_command(unique_ip(), dir.path(), &["--no-console"]).stderr(log));
    assert_eq!(up.stop_with(Signal::TERM).code(), Some(0));
    let note = "note: this is a debug build; use `--release` for real use and for measurements\n";
    assert_eq!(std::fs::read_to_string(&file).unwrap(), if cfg!(debug_assertions) { note } else { "" });
}

#[tokio::test]
async fn spinning_guests_do_not_delay_shutdown() {
    let pod = |at: u32| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: spin-{at}}}\nspec:\n  \
             terminationGracePeriodSeconds: 3600\n  containers:\n  \
             - {{name: c, image: 'coracle.local/samples/spin:latest'}}\n---\n"
        )
    };
    let manifest: String = (0..3).map(pod).collect();
    let cluster =
        Cluster::start().persistent().file("spin.yaml", &manifest).flags(&["-f", "spin.yaml"]).await.unwrap();
    let logs = cluster.data_dir().join("node-1/logs");
    let spinning = || {
        let pods = std::fs::read_dir(&logs).into_iter().flatten().flatten();
        pods.filter(|pod| std::fs::read(pod.path().join("c/0.log")).is_ok_and(|log| !log.is_empty())).count()
    };
    retry("the guests to start", || (spinning() >= 3).then_some(()).context("a guest has not logged"));
    let started_at = Instant::now();
    cluster.stop().await;
    assert!(started_at.elapsed() < Duration::from_secs(60), "stopping took {:?}", started_at.elapsed());
}

#[test]
fn clusters_sharing_an_address_are_not_confused() {
    let ip = unique_ip();
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str| {
        Process::start(&mut up_command(ip, &dir.path().join(name), &["--ephemeral", "-f", HELLO]))
    };
    let mut first = start("a");
    assert_eq!(first.wait_for_line("service default/hello: "), format!("http://{ip}:30080/"));
    let mut second = start("b");
    let why = second.wait_for_line("service default/hello ");
    assert!(why.starts_with("is not reachable yet: ") && why.contains("30080"), "{why}");
    // The second cluster takes over the port once it is free.
    assert_eq!(first.stop_with(Signal::TERM).code(), Some(0));
    assert_eq!(second.wait_for_line("service default/hello: "), format!("http://{ip}:30080/"));
    assert_eq!(second.stop_with(Signal::TERM).code(), Some(0));
}

#[test]
fn state_survives_kill_and_restart() {
    let dir = tempfile::tempdir().unwrap();
    let ip = unique_ip();
    for round in 0..3 {
        let mut up = Process::start(&mut up_command(ip, dir.path(), &["-f", HELLO]));
        wait_for_hello(ip);
        let status = up.stop_with(Signal::KILL);
        assert_eq!(status.code(), None, "round {round}");
    }
}

#[test]
fn ephemeral_leaves_nothing_behind() {
    let temporary = tempfile::tempdir().unwrap();
    let ip = unique_ip().to_string();
    let arguments = ["up", "--port", "0", "--ephemeral", "--agents", "0", "--node-ip", &ip];
    let mut command = coracle(temporary.path(), &arguments);
    command.env_remove("CORACLE_DATA_DIR").env("TMPDIR", temporary.path());
    let mut process = Process::start(&mut command);
    assert!(std::fs::read_dir(temporary.path()).unwrap().next().is_some());
    assert_eq!(process.stop_with(Signal::INT).code(), Some(0));
    assert!(std::fs::read_dir(temporary.path()).unwrap().next().is_none());
}

#[test]
fn reports_port_in_use() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let dir = tempfile::tempdir().unwrap();
    let printed = failure(dir.path(), &["up", "--port", &port]);
    assert!(printed.contains(&port) && printed.contains("in use"), "{printed}");
}

#[test]
fn reports_owner_of_locked_data_directory() {
    let cluster = Cluster::start().persistent().agents(0).launch().unwrap();
    let owner = cluster.process().child.id().to_string();
    let printed = failure(cluster.data_dir(), &["up", "--port", "0"]);
    assert!(printed.contains("in use") && printed.contains(&owner), "{printed}");
}

#[test]
fn reports_unwritable_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let printed = failure(&file.join("below"), &["up", "--port", "0"]);
    assert!(printed.contains("below"), "{printed}");
    // A directory that is not writable, even for root.
    let printed = failure(Path::new("/proc/self"), &["up", "--port", "0"]);
    assert!(printed.contains("/proc/self") && printed.contains("--data-dir"), "{printed}");
}

#[test]
fn rejects_unreadable_data_directory_without_modifying_it() {
    for (version, wanted) in
        [("format=99\noldest-reader=98\n", "newer"), ("format=1\noldest-reader=1\n", "has format 1")]
    {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("VERSION"), version).unwrap();
        for arguments in [&["up", "--port", "0"][..], &["server", "--port", "0"], &["image", "ls"]] {
            let printed = failure(dir.path(), arguments);
            assert!(printed.contains(wanted), "{arguments:?}: {printed}");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "{arguments:?}");
            assert_eq!(std::fs::read_to_string(dir.path().join("VERSION")).unwrap(), version);
        }
    }
}

#[test]
fn a_broken_manifest_names_file_document_and_field() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = dir.path().join("app.yaml");
    for (text, wanted) in [
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\nkind: Pod\nmetadata: {name: b}\n",
            "document 2: apiVersion",
        ),
        ("a: [", "line"),
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: b}\nspec: {containers: []}\n",
            "spec.containers",
        ),
    ] {
        std::fs::write(&manifest, text).unwrap();
        let data = dir.path().join("data");
        let printed =
            failure(&data, &["up", "--port", "0", "--agents", "0", "-f", manifest.to_str().unwrap()]);
        assert!(printed.contains("app.yaml") && printed.contains(wanted), "{wanted}: {printed}");
    }
}

#[test]
fn reports_unusable_external_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing.pem");
    let missing = missing.to_str().unwrap();
    let empty = dir.path().join("empty.pem");
    std::fs::write(&empty, "").unwrap();
    let empty = empty.to_str().unwrap();
    let plain = "http://127.0.0.1:1";
    let secure = "https://127.0.0.1:1";
    for (arguments, wanted) in [
        (&["server", "--datastore-endpoints", plain][..], plain),
        (&["server", "apiserver", "--datastore-endpoints", plain], "refused"),
        (&["up", "--datastore-endpoints", "127.0.0.1:1"], "http://"),
        (&["up", "--datastore-endpoints", secure], "--datastore-cafile"),
        (&["up", "--datastore-endpoints", secure, "--datastore-cafile", missing], missing),
        (&["up", "--datastore-endpoints", secure, "--datastore-cafile", empty], "no certificate found"),
    ] {
        let printed = failure(dir.path(), &[arguments, &["--port", "0"]].concat());
        assert!(printed.contains(wanted), "{arguments:?}: {wanted:?} is not in {printed}");
    }
    assert!(!dir.path().join("store").exists(), "the embedded store should not be created");
}

#[test]
fn loads_image_while_cluster_runs() {
    let dir = tempfile::tempdir().unwrap();
    let wasm = concat!(env!("CORACLE_ROOT"), "wasm-samples/prebuilt/cli.wasm");
    let image = |arguments: &[&str]| output(dir.path(), &[&["image"][..], arguments].concat());
    image(&["load", wasm, "before:v1"]);
    let _cluster = Cluster::start().data_dir(dir.path()).launch().unwrap();
    image(&["load", wasm, "during:v1"]);
    let listed = image(&["ls"]);
    assert!(listed.contains("before:v1") && listed.contains("during:v1"), "{listed}");
    image(&["rm", "before:v1"]);
    assert!(!image(&["ls"]).contains("before:v1"));
}

#[test]
fn apiserver_rejects_acme_flags() {
    let dir = tempfile::tempdir().unwrap();
    // The invalid endpoint ends the process even if the flag is accepted.
    let acme = "--acme-directory=https://acme.test/directory";
    let printed = failure(
        dir.path(),
        &["server", "apiserver", "--port", "0", "--datastore-endpoints", "127.0.0.1:1", acme],
    );
    assert!(printed.contains("does not support --acme-directory"), "{printed}");
}

#[test]
fn only_a_persistent_cluster_schedules_backups() {
    let dir = tempfile::tempdir().unwrap();
    let mut ephemeral = coracle(dir.path(), &["up", "--ephemeral", "--backup-interval=1s"]);
    assert!(expect_exit(2, &mut ephemeral).1.contains("cannot be used with"));
    let _cluster =
        Cluster::start().data_dir(dir.path()).agents(0).flag("--backup-interval=1s").launch().unwrap();
    retry("a scheduled backup", || {
        let listed = coracle(dir.path(), &["backup", "list"]).output()?;
        anyhow::ensure!(String::from_utf8_lossy(&listed.stdout).contains("scheduled"), "{listed:?}");
        Ok(())
    });
}
