//! A simulated internet in the test's own network namespace, with a name server and Pebble as the public CA.
//!
//! Each machine has its own network namespace, host name and `resolv.conf`. Every name resolves to 192.0.2.1.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, anyhow, ensure};
use coracle_pki::{CertRequest, Pki, Usage};
use coracle_test_support::{isolated, tool};
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{
    IGNORE_DISK_USAGE, Process, Shell, coracle_binary, in_own_network, retry, spawn_until_line, stdout,
    try_stdout,
};

/// The address of the router, the name server and Pebble.
const ROUTER: &str = "192.0.2.254";
const PROXY_VARIABLES: [&str; 6] =
    ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"];

pub(super) struct Internet {
    _services: [Process; 2],
    dir: TempDir,
}

/// A machine that trusts Pebble as it would a public CA.
pub(super) struct Machine {
    pub(super) shell: Shell,
    /// The flags that select Pebble in place of Let's Encrypt.
    pub(super) acme_flags: String,
    namespaces: Process,
}

impl Internet {
    /// Returns `None` if a tool is missing, and in the outer run of the test `name`.
    pub(super) fn start(name: &str) -> Option<Self> {
        for program in ["pebble", "pebble-challtestsrv", "curl", "nsenter", "setpriv"] {
            tool(program)?;
        }
        if !in_own_network(&format!("production::{name}")) {
            return None;
        }
        sh(&format!("ip address add {ROUTER}/32 dev lo; echo 1 > /proc/sys/net/ipv4/ip_forward"));

        let dir = tempfile::tempdir().unwrap();
        write_pebble_files(dir.path());
        fs::write(dir.path().join("resolv.conf"), format!("nameserver {ROUTER}\n")).unwrap();
        let services = [
            format!(
                "pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4=192.0.2.1 -dns01={ROUTER}:53"
            ),
            format!("pebble -strict -dnsserver={ROUTER}:53 -config=pebble.json"),
        ];
        let services = services.map(|line| {
            let mut command = without_proxy(isolated("sh"));
            command.args(["-c", &format!("exec {line} >/dev/null 2>&1")]).current_dir(&dir);
            Process::spawn(command.envs([
                ("PEBBLE_VA_NOSLEEP", "1"),
                ("PEBBLE_WFE_NONCEREJECT", "0"),
                ("PEBBLE_AUTHZREUSE", "0"),
            ]))
        });

        let mut fetch_root = without_proxy(isolated("curl"));
        fetch_root.args([
            "-fsS",
            "--cacert",
            "acme-ca.crt",
            "-o",
            "public-ca.crt",
            &format!("https://{ROUTER}:15000/roots/0"),
        ]);
        retry("Pebble", || try_stdout(fetch_root.current_dir(&dir)));
        Some(Self { _services: services, dir })
    }

    /// Adds the machine with the address `192.0.2.{number}`.
    pub(super) fn machine(&self, name: &str, number: u8) -> Machine {
        let shared = self.dir.path().display();
        let setup = format!(
            "mount --bind {shared}/resolv.conf /etc/resolv.conf; hostname {name}; ip link set lo up; echo ready; exec cat"
        );
        let mut holder = Command::new("unshare");
        holder.args(["-nmu", "sh", "-ec", &setup]).stdin(Stdio::piped());
        let (namespaces, _) = spawn_until_line(holder, "ready");
        sh(&format!(
            "ip link add to{number} type veth peer name eth0 netns {}
             ip link set to{number} up
             ip route add 192.0.2.{number} dev to{number} src {ROUTER}",
            namespaces.child.id()
        ));

        let home = self.dir.path().join(name);
        fs::create_dir_all(home.join("bin")).unwrap();
        let mut shell = Shell::new(&home, Path::new(""));
        for variable in ["SSL_CERT_FILE", "CURL_CA_BUNDLE"] {
            shell.export(variable, self.dir.path().join("public-ca.crt"));
        }
        shell.write("bin/sudo", "#!/bin/sh\nexec env \"$@\"\n");
        fs::set_permissions(shell.path("bin/sudo"), fs::Permissions::from_mode(0o755)).unwrap();

        let acme_flags =
            format!("--acme-directory https://{ROUTER}:14000/dir --acme-ca-file {shared}/acme-ca.crt");
        let machine = Machine { shell, acme_flags, namespaces };
        machine.run(&format!(
            "ip address add 192.0.2.{number}/32 dev eth0; ip link set eth0 up
             ip route add default via {ROUTER} dev eth0 onlink"
        ));
        machine
    }

    /// Disconnects a machine, as a power cut does: its packets are lost, and no connection is reset.
    pub(super) fn unplug(&self, number: u8) {
        sh(&format!(
            "nft 'table ip faults {{ chain lost {{ type filter hook prerouting priority 0; ip daddr 192.0.2.{number} drop; }}; }}'"
        ));
    }

    /// Reconnects all machines.
    pub(super) fn plug_in(&self) {
        sh("nft delete table ip faults");
    }
}

impl Machine {
    /// Prepares a script. The system's data directory is replaced by one in the machine's home directory.
    pub(super) fn command(&self, script: &str) -> Command {
        let script = script.replace("/var/lib/coracle", &self.data_dir().to_string_lossy());
        let target = format!("--target={}", self.namespaces.child.id());
        let directory = format!("--wd={}", self.shell.home.display());
        without_proxy(
            self.shell.command("nsenter", &[&target, "-n", "-m", "-u", &directory, "sh", "-ec", &script]),
        )
    }

    /// Runs a script that must succeed, and returns its trimmed stdout.
    pub(super) fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap()
    }

    /// Runs a script and returns its trimmed stdout, or an error with its stderr.
    pub(super) fn try_run(&self, script: &str) -> Result<String> {
        let printed = try_stdout(&mut self.command(script)).map_err(|error| anyhow!("{script}: {error}"))?;
        Ok(printed.trim().to_owned())
    }

    /// Repeats a script until its stdout contains `expected`.
    pub(super) fn until(&self, script: &str, expected: &str) {
        retry(script, || {
            let printed = self.try_run(script)?;
            ensure!(printed.contains(expected), "expected {expected:?} in: {printed}");
            Ok(())
        });
    }

    /// Runs an `install` command with further `flags`, without systemd. Returns the path of the unit.
    pub(super) fn install(&self, command: &str, flags: &str) -> PathBuf {
        let program = coracle_binary();
        let disk = IGNORE_DISK_USAGE.join(" ");
        let printed =
            self.run(&format!("{command} --system --root $HOME/root --program {program} {disk} {flags}"));
        printed.lines().find_map(|line| line.strip_prefix("wrote ")).unwrap().into()
    }

    /// Starts a service as systemd would: with its command line, its variables, and only its capability.
    pub(super) fn start_service(&self, unit: &Path) -> Process {
        let text = fs::read_to_string(unit).unwrap();
        let setting =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap();
        assert_eq!(setting("User"), "coracle");
        assert_eq!(setting("AmbientCapabilities"), "CAP_NET_BIND_SERVICE");

        let variables = setting("EnvironmentFile");
        let start = setting("ExecStart");
        let script = format!(
            "set -a; . $HOME/root{variables}; exec setpriv --bounding-set=-all,+net_bind_service {start}"
        );
        Process::start(&mut self.command(&script))
    }

    fn data_dir(&self) -> PathBuf {
        self.shell.path("data")
    }
}

fn write_pebble_files(dir: &Path) {
    let pki = Pki::load_or_create(None).unwrap();
    let request =
        CertRequest { cn: "pebble".into(), org: None, sans: vec![ROUTER.into()], usage: Usage::Server };
    let serving = pki.issue(&request).unwrap();
    let config = json!({"pebble": {
        "listenAddress": format!("{ROUTER}:14000"), "managementListenAddress": format!("{ROUTER}:15000"),
        "certificate": "tls.crt", "privateKey": "tls.key", "httpPort": 80, "tlsPort": 443,
    }});
    for (name, text) in [
        ("acme-ca.crt", pki.ca_pem()),
        ("tls.crt", &serving.cert_pem),
        ("tls.key", &serving.key_pem),
        ("pebble.json", &config.to_string()),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
}

fn without_proxy(mut command: Command) -> Command {
    for variable in PROXY_VARIABLES {
        command.env_remove(variable);
    }
    command
}

/// Runs a script in the internet's namespace.
fn sh(script: &str) {
    stdout(isolated("sh").args(["-ec", script]));
}
