//! The text of a systemd unit.

use std::path::Path;

use anyhow::{Result, ensure};

/// The account that the system service runs as.
pub(super) const ACCOUNT: &str = "coracle";

/// An agent does not wait for the network to be online, since pods start without it.
const AGENT_ORDER: &str = "After=network.target";
/// A server determines its address when it starts.
const SERVER_ORDER: &str = "Wants=network-online.target\nAfter=network-online.target";

/// Restarts an agent that fails its liveness checks.
const AGENT_WATCHDOG: &str = "\
WatchdogSec=180
# A core dump could fill the disk.
WatchdogSignal=SIGKILL
# After an upgrade, the agent is a child of the main process.
NotifyAccess=all
";

/// Settings that need neither privileges nor namespaces, and so also apply to a user service.
const COMMON_SETTINGS: &str = "\
Restart=always
RestartSec=2
KillMode=mixed
# Workers and the compiler are child processes, which the kernel kills first when memory runs out.
OOMPolicy=continue
NoNewPrivileges=yes
LockPersonality=yes
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged
# Child processes confine themselves with these calls.
SystemCallFilter=capset seccomp landlock_create_ruleset landlock_restrict_self
SystemCallErrorNumber=EPERM
# MemoryDenyWriteExecute is not set: WebAssembly is compiled to native code at run time.
# RestrictSUIDSGID is not set: it blocks openat2, which confines containers to their volumes.
";

/// Hardening for the system service. The single capability lets the gateway bind ports 80 and 443.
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

/// A systemd service unit.
pub(super) struct Unit<'a> {
    /// `agent` or `server`.
    pub(super) role: &'a str,
    /// The command whose `install` subcommand writes the unit.
    pub(super) subcommand: &'a str,
    /// The program and its arguments.
    pub(super) command: Vec<String>,
    /// The file with the token.
    pub(super) environment: &'a Path,
    /// `TimeoutStopSec`.
    pub(super) stop_timeout_s: u64,
    /// `None` for a user service.
    pub(super) system: Option<Sandbox<'a>>,
}

/// The paths and devices that the system service may access.
pub(super) struct Sandbox<'a> {
    /// `None` is `/var/lib/coracle`.
    pub(super) data_dir: Option<&'a Path>,
    pub(super) backup_dir: Option<&'a Path>,
    /// Passed with `LoadCredential`, since the service account cannot read it.
    pub(super) kubeconfig: Option<&'a Path>,
    pub(super) readable: Vec<&'a Path>,
    pub(super) writable: Vec<&'a Path>,
    /// Device paths, each with a read-only flag.
    pub(super) devices: Vec<(&'a Path, bool)>,
    /// The groups that own the devices.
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
        let mut mounts = String::new();
        let mut hardening = COMMON_SETTINGS.to_owned();
        if let Some(system) = &self.system {
            lines.extend(system.lines()?);
            hardening += SYSTEM_SETTINGS;
            for dir in system.owned_dirs() {
                mounts += &format!("RequiresMountsFor={}\n", quote_path(dir)?);
            }
        }
        let lines = lines.join("\n");
        let watchdog = if self.role == "agent" { AGENT_WATCHDOG } else { "" };
        let target = self.target();
        let head = self.head();
        Ok(format!(
            "{head}{mounts}\n[Service]\n{lines}\n{watchdog}{hardening}\n[Install]\nWantedBy={target}\n"
        ))
    }

    /// The beginning of the `[Unit]` section. There is no restart limit.
    fn head(&self) -> String {
        let Self { role, subcommand, .. } = self;
        let order = if *role == "agent" { AGENT_ORDER } else { SERVER_ORDER };
        format!(
            "# Written by `coracle {subcommand} install`, which replaces this file. Make changes with `systemctl edit`.\n\
             [Unit]\nDescription=Coracle {role}\n{order}\nStartLimitIntervalSec=0\n"
        )
    }

    /// The `WantedBy` target.
    pub(super) fn target(&self) -> &'static str {
        if self.system.is_some() { "multi-user.target" } else { "default.target" }
    }
}

impl Sandbox<'_> {
    /// The directories that are created for the service account.
    fn owned_dirs(&self) -> impl Iterator<Item = &Path> {
        self.data_dir.into_iter().chain(self.backup_dir)
    }

    fn lines(&self) -> Result<Vec<String>> {
        let mut lines = vec![format!("User={ACCOUNT}")];
        if self.data_dir.is_none() {
            lines.extend([format!("StateDirectory={ACCOUNT}"), "StateDirectoryMode=0700".to_owned()]);
        }
        for dir in self.owned_dirs() {
            let dir = quote_path(dir)?;
            // `+` runs this outside the sandbox. The next command gets a fresh sandbox, which sees the directory.
            lines.push(format!("ExecStartPre=+install -d -m 0700 -o {ACCOUNT} {}", dir.replace('$', "$$")));
            lines.push(format!("BindPaths=-{dir}"));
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

/// Quotes one word of a setting (systemd.syntax(7)) and escapes `%` specifiers.
fn quote(word: &str) -> Result<String> {
    ensure!(
        !word.contains(char::is_control),
        "invalid systemd unit value {word:?}: control characters are not allowed"
    );
    let word = word.replace('%', "%%");
    let is_plain = !word.is_empty()
        && word.chars().all(|character| character.is_alphanumeric() || "/-_=.,:%@+".contains(character));
    Ok(if is_plain { word } else { format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"")) })
}

fn quote_path(path: &Path) -> Result<String> {
    quote(&path.to_string_lossy())
}

/// Escapes a path for a setting that does not support quoting.
fn unquoted_path(path: &Path) -> Result<String> {
    let text = path.to_string_lossy();
    ensure!(
        !text.contains(|character: char| character.is_control() || character == '\\'),
        "invalid systemd unit path {text:?}: control characters and backslashes are not allowed"
    );
    Ok(text.replace('%', "%%"))
}
