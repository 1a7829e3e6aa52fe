//! The text of the agent's systemd unit.

use std::path::Path;

use anyhow::{Result, ensure};

/// The account that a service of the system runs as.
pub(super) const ACCOUNT: &str = "coracle";

/// It does not wait for the network, since pods start without one, and it is never given up.
const HEAD: &str = "\
# Written by `coracle agent install`, which replaces this file. Make changes with `systemctl edit`.
[Unit]
Description=Coracle agent
After=network.target
StartLimitIntervalSec=0
";

/// What needs neither privileges nor namespaces, and so holds for a user's service too.
const COMMON_SETTINGS: &str = "\
Restart=always
RestartSec=2
KillMode=mixed
NoNewPrivileges=yes
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged
SystemCallErrorNumber=EPERM
# Not MemoryDenyWriteExecute: WebAssembly is compiled to code in memory.
# Not RestrictSUIDSGID: it takes openat2 away, which keeps guests inside their volumes.
";

/// The one capability is for the gateway's ports 80 and 443.
const SYSTEM_SETTINGS: &str = "\
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
ProtectSystem=strict
ProtectHome=tmpfs
PrivateTmp=yes
PrivateIPC=yes
RemoveIPC=yes
ProtectProc=invisible
ProtectClock=yes
ProtectHostname=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
";

/// A service.
pub(super) struct Unit<'a> {
    /// The program and its arguments.
    pub(super) command: Vec<String>,
    /// The file with the token.
    pub(super) environment: &'a Path,
    /// Seconds that it may take to stop.
    pub(super) stop_timeout_s: u64,
    /// `None` for a user's.
    pub(super) system: Option<Sandbox<'a>>,
}

/// What a service of the system gets of the machine.
pub(super) struct Sandbox<'a> {
    /// `None` is `/var/lib/coracle`.
    pub(super) data_dir: Option<&'a Path>,
    /// Read by systemd, since the account may not.
    pub(super) kubeconfig: Option<&'a Path>,
    pub(super) readable: Vec<&'a Path>,
    pub(super) writable: Vec<&'a Path>,
    /// With whether each is read-only.
    pub(super) devices: Vec<(&'a Path, bool)>,
    /// Of the devices.
    pub(super) groups: Vec<String>,
}

impl Unit<'_> {
    pub(super) fn text(&self) -> Result<String> {
        let words = self.command.iter().map(|word| Ok(quote(word)?.replace('$', "$$")));
        let mut command = words.collect::<Result<Vec<_>>>()?.join(" ");
        if self.system.as_ref().is_some_and(|system| system.kubeconfig.is_some()) {
            command += " --kubeconfig=${CREDENTIALS_DIRECTORY}/kubeconfig";
        }
        let mut lines = vec![
            format!("ExecStart={command}"),
            format!("EnvironmentFile={}", unquoted_path(self.environment)?),
            format!("TimeoutStopSec={}", self.stop_timeout_s),
        ];
        let (mut mounts, mut hardening) = (String::new(), COMMON_SETTINGS.to_owned());
        if let Some(system) = &self.system {
            lines.extend(system.lines()?);
            hardening += SYSTEM_SETTINGS;
            if let Some(dir) = system.data_dir {
                mounts = format!("RequiresMountsFor={}\n", quote_path(dir)?);
            }
        }
        let (lines, target) = (lines.join("\n"), self.target());
        Ok(format!("{HEAD}{mounts}\n[Service]\n{lines}\n{hardening}\n[Install]\nWantedBy={target}\n"))
    }

    /// The target that starts it.
    pub(super) fn target(&self) -> &'static str {
        if self.system.is_some() { "multi-user.target" } else { "default.target" }
    }
}

impl Sandbox<'_> {
    fn lines(&self) -> Result<Vec<String>> {
        let mut lines = vec![format!("User={ACCOUNT}")];
        match self.data_dir {
            None => lines.extend([format!("StateDirectory={ACCOUNT}"), "StateDirectoryMode=0700".to_owned()]),
            Some(dir) => {
                let dir = quote_path(dir)?;
                // Outside of the sandbox, which is made anew for the next command and finds the directory then.
                lines.push(format!(
                    "ExecStartPre=+install -d -m 0700 -o {ACCOUNT} {}",
                    dir.replace('$', "$$")
                ));
                lines.push(format!("BindPaths=-{dir}"));
            }
        }
        if let Some(file) = self.kubeconfig {
            lines.push(format!("LoadCredential=kubeconfig:{}", unquoted_path(file)?));
        }
        for (key, dirs) in [("BindReadOnlyPaths", &self.readable), ("BindPaths", &self.writable)] {
            for dir in dirs {
                lines.push(format!("{key}={}", quote_path(dir)?));
            }
        }
        lines.push(
            if self.devices.is_empty() { "PrivateDevices=yes" } else { "DevicePolicy=closed" }.to_owned(),
        );
        for (device, is_read_only) in &self.devices {
            lines.push(format!(
                "DeviceAllow={} {}",
                quote_path(device)?,
                if *is_read_only { "r" } else { "rw" }
            ));
        }
        lines.extend(self.groups.iter().map(|group| format!("SupplementaryGroups={group}")));
        Ok(lines)
    }
}

/// One word of a setting (systemd.syntax(7)), without specifiers.
fn quote(word: &str) -> Result<String> {
    ensure!(!word.contains(char::is_control), "{word:?} cannot be written into a unit");
    let word = word.replace('%', "%%");
    let is_plain =
        !word.is_empty() && word.chars().all(|it| it.is_alphanumeric() || "/-_=.,:%@+".contains(it));
    Ok(if is_plain { word } else { format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"")) })
}

fn quote_path(path: &Path) -> Result<String> {
    quote(&path.to_string_lossy())
}

/// The value of a setting that takes no quotes.
fn unquoted_path(path: &Path) -> Result<String> {
    let text = path.to_string_lossy();
    ensure!(
        !text.contains(|it: char| it.is_control() || it == '\\'),
        "{text:?} cannot be written into a unit"
    );
    Ok(text.replace('%', "%%"))
}
