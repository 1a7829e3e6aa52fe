//! Tests of the `install` commands, with `--root`: systemd checks the units, and nothing is installed.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use coracle_test_support::{isolated, tool};

use crate::harness::{Cluster, Shell, Steps, coracle, coracle_binary, failure, spawn_until_line, stdout};

/// Installs below `root` and returns the unit's path.
fn install(root: &Path, flags: &[&str]) -> String {
    let mut command =
        coracle(root, &["agent", "install", "--program", coracle_binary(), "--root", root.to_str().unwrap()]);
    command.args(flags).current_dir(root).env_remove("CORACLE_DATA_DIR").env("XDG_CONFIG_HOME", "/config");
    let printed = stdout(command.env("HTTPS_PROXY", "http://me:secret@proxy.example:3128"));
    printed.trim().strip_prefix("wrote ").unwrap().to_owned()
}

/// Asserts that `systemd-analyze` succeeds without warnings about the unit.
fn analyze(root: &Path, arguments: &[&str], unit: &str) {
    let Some(program) = tool("systemd-analyze") else { return };
    let done = Command::new(program).args(arguments).arg(unit).env("XDG_RUNTIME_DIR", root).output().unwrap();
    assert!(done.status.success() && !String::from_utf8_lossy(&done.stderr).contains("coracle"), "{done:?}");
}

#[test]
fn system_service_is_hardened_and_protects_token() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    // The command does not contact the server.
    let token = format!("c1.{}.abcdef.0123456789abcdef", "A".repeat(43));
    let nowhere = ["agent", "install", "--system", "--root", root.to_str().unwrap()];
    assert!(failure(&root.join("empty"), &nowhere).contains("--token"));
    let too_long = [&nowhere[..], &["--heartbeat-interval=5m"]].concat();
    assert!(failure(&root.join("empty"), &too_long).contains("invalid --heartbeat-interval"));

    let joins = ["--system", "--server", "https://127.0.0.1:1", "--token", &token];
    let plain = install(root, &joins);
    analyze(root, &["verify"], &plain);
    // The exposure score is out of 100; an unhardened unit scores 96.
    analyze(root, &["security", "--offline=true", "--threshold=25"], &plain);
    let secrets = root.join("etc/coracle/agent.env");
    let variables = std::fs::read_to_string(&secrets).unwrap();
    assert!(variables.contains(&token) && variables.contains("me:secret"));
    assert_eq!(secrets.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(root.join("etc/systemd/system/multi-user.target.wants/coracle-agent.service").is_symlink());

    let more = "--data-dir=/srv/my data 100%|--pod-manifest-path=pods|--device=zeros=/dev/zero,readonly|--allow-host-path\
        |--writable=/srv/out|--kubeconfig=node.yaml|--expose-host-ports=1,2|--heartbeat-interval=1m";
    let unit = install(root, &[&joins[..], &more.split('|').collect::<Vec<_>>()].concat());
    analyze(root, &["verify"], &unit);
    let text = std::fs::read_to_string(unit).unwrap();
    let pods = format!("--pod-manifest-path={}/pods", root.canonicalize().unwrap().display());
    for part in
        [r#""--data-dir=/srv/my data 100%%""#, &pods, "DeviceAllow=/dev/zero r\n", "BindPaths=/srv/out\n"]
    {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(text.contains("--heartbeat-interval=1m"), "{text}");
    assert!(text.contains("\nWatchdogSec=") && text.contains("\nNotifyAccess=all\n"), "{text}");
    assert!(!text.contains(&token) && !text.contains("secret") && !text.contains("PrivateDevices"), "{text}");
}

#[test]
fn server_service_is_hardened_and_protects_backup_credentials() {
    let Some(_) = tool("age-keygen") else { return };
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let shell = Shell::new(root, Path::new(""));
    let mut steps = Steps::read("production.md", "Store backups off-site");
    let key = shell.sh(&steps.next());
    // Without a domain, the command sends no DNS queries.
    let install =
        steps.next().replace("sudo ", "").replace("--domain example.com --acme-email you@example.com", "");
    let flags = format!("--system --root . --program {}", coracle_binary());
    shell.sh(&format!("KEY_ID=id SECRET_KEY=hunter2 PUBLIC_KEY={key}; {install} {flags}"));

    let unit = root.join("etc/systemd/system/coracle-server.service");
    analyze(root, &["verify"], unit.to_str().unwrap());
    analyze(root, &["security", "--offline=true", "--threshold=25"], unit.to_str().unwrap());
    let text = std::fs::read_to_string(&unit).unwrap();
    assert!(text.contains(" up --data-dir=/var/lib/coracle ") && text.contains(&key), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
    let secrets = root.join("etc/coracle/server.env");
    assert!(std::fs::read_to_string(&secrets).unwrap().contains("hunter2"));
    assert_eq!(secrets.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    shell.sh(&format!("coracle up install {flags} --backup-destination /mnt/backups"));
    assert!(std::fs::read_to_string(unit).unwrap().contains("BindPaths=-/mnt/backups\n"));
    assert!(shell.try_sh(&format!("coracle up install {flags} --ephemeral")).is_err());
}

#[test]
fn user_service_joins_cluster() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let url = cluster.url();
    let token = cluster.token();
    let flags = "--user --data-dir=state --node-name=edge --gateway-http-port=0 --gateway-https-port=0";
    let flags: Vec<&str> = flags.split(' ').chain(["--server", &url, "--token", &token]).collect();
    let unit = install(root, &flags);
    analyze(root, &["--user", "verify"], &unit);

    let text = std::fs::read_to_string(unit).unwrap();
    let mut words = text.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap().split(' ');
    let variables = std::fs::read_to_string(root.join("config/coracle/agent.env")).unwrap();
    let (name, value) = variables.lines().next().unwrap().split_once('=').unwrap();
    let mut command = isolated(words.next().unwrap());
    command.args(words).env(name, value.trim_matches('"'));
    let _agent = spawn_until_line(command, "node edge is running");
    assert!(root.join("state/edge").is_dir());
}
