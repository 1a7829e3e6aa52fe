//! `coracle agent install`: writes a systemd unit for an agent with the given flags, and starts it.
//!
//! The agent joins on its first start, so installing needs no network. The token and proxy variables, which
//! may contain passwords, go in an owner-only file instead of the unit. Settings from `--config` are copied into
//! the unit, because its sandbox depends on them and the service account may be unable to read the file.

mod unit;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{ArgMatches, Args as _};
use coracle_hint::{Message, WithHint as _};
use coracle_util::durable;

use super::join_token::TokenKind;
use crate::cli::{Agent, InstallArgs, is_explicit};
use crate::terminal;
use unit::{ACCOUNT, Sandbox, Unit};

const UNIT: &str = "coracle-agent.service";
pub(super) const SYSTEM_DATA_DIR: &str = "/var/lib/coracle";
const SYSTEM_PROGRAM: &str = "/usr/local/bin/coracle";
/// Environment variables copied into the service's environment, in addition to `OTEL_*`.
const INHERITED: [&str; 6] =
    ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"];
/// Seconds an agent has to stop, on top of its pods' shutdown grace period.
const STOP_MARGIN_S: u64 = 30;

pub(super) fn run(arguments: &InstallArgs, matches: &ArgMatches) -> Result<()> {
    // The service inherits the variables and flags, and would fail to start with invalid ones.
    coracle_telemetry::Config::from_env()?;
    arguments.agent.runtime.isolation(false)?;
    coracle_agent::check_heartbeat(arguments.agent.heartbeat_interval, arguments.agent.node.autonomous)?;
    let is_root = rustix::process::geteuid().is_root();
    let is_system = arguments.system || (is_root && !arguments.user);
    if arguments.root.is_none() {
        ensure!(
            is_root || !is_system,
            anyhow!("installing a system service requires root")
                .hint("use sudo, or install a user service with --user")
        );
        ensure!(
            Path::new("/run/systemd/system").is_dir(),
            anyhow!("systemd is not running on this machine")
                .hint("use --root DIR to write the files without starting the service")
        );
    }
    let unit = Installation { arguments, matches, is_system }.write()?;
    println!("wrote {}", unit.display());
    if let Some(file) = &arguments.agent.config.config {
        terminal::note(format!("copied the settings from {} into the unit", file.display()));
        terminal::hint("run `coracle agent install` again after changing that file");
    }
    if arguments.root.is_some() { Ok(()) } else { start(is_system) }
}

struct Installation<'a> {
    arguments: &'a InstallArgs,
    matches: &'a ArgMatches,
    is_system: bool,
}

impl Installation<'_> {
    /// Writes all files and returns the unit's path.
    fn write(&self) -> Result<PathBuf> {
        let agent = &self.arguments.agent;
        let has_own_dir = !self.is_system || is_explicit(self.matches, "data_dir");
        let data_dir = if has_own_dir { absolute(&agent.dir.data_dir)? } else { SYSTEM_DATA_DIR.into() };
        let can_join = agent.kubeconfig.is_some() || (agent.token.is_some() && !agent.server.is_empty());
        ensure!(
            can_join
                || fs::read_dir(self.rooted(&data_dir)).is_ok_and(|mut entries| entries.next().is_some()),
            anyhow!("this node has not joined a cluster").hint([
                "pass --server and --token, or --kubeconfig",
                "run `coracle join-token create --agent` on a server to create an agent token"
            ])
        );
        if let Some(token) = &agent.token {
            TokenKind::Agent.parse(token)?;
        }
        let config = if self.is_system { "/etc".into() } else { user_config()? };
        let units = config.join(if self.is_system { "systemd/system" } else { "systemd/user" });
        let environment = config.join("coracle/agent.env");

        let kubeconfig = agent.kubeconfig.as_ref().map(absolute).transpose()?;
        let manifests = agent.node.pod_manifest_path.as_ref().map(absolute).transpose()?;
        let writable = self.arguments.writable.iter().map(absolute).collect::<Result<Vec<_>, _>>()?;
        let devices = &agent.node.devices;
        let system = self.is_system.then(|| Sandbox {
            data_dir: has_own_dir.then_some(&data_dir),
            kubeconfig: kubeconfig.as_deref(),
            readable: manifests.as_deref().into_iter().collect(),
            writable: writable.iter().map(PathBuf::as_path).collect(),
            devices: devices.iter().map(|device| (device.path.as_path(), device.is_read_only)).collect(),
            groups: devices.iter().filter_map(|device| device_group(&device.path)).collect(),
        });
        let start = [
            self.program()?.display().to_string(),
            "agent".into(),
            format!("--data-dir={}", data_dir.display()),
        ];
        let unit = Unit {
            command: start.into_iter().chain(self.flags()?).collect(),
            environment: &environment,
            stop_timeout_s: agent.node.shutdown_grace_period.as_secs() + STOP_MARGIN_S,
            system,
        };
        let text = unit.text()?;

        durable::write(&self.prepare(&environment)?, environment_file(agent.token.as_deref()))?;
        if self.is_system {
            let account = format!("u {ACCOUNT} - \"Coracle agent\" {SYSTEM_DATA_DIR}\n");
            write_public(&self.prepare(Path::new("/etc/sysusers.d/coracle.conf"))?, &account)?;
        }
        let path = self.prepare(&units.join(UNIT))?;
        write_public(&path, &text)?;
        // Create the symlink directly, since `systemctl enable` cannot always run.
        let link = self.prepare(&units.join(format!("{}.wants/{UNIT}", unit.target())))?;
        if !link.is_symlink() {
            std::os::unix::fs::symlink(units.join(UNIT), link)?;
        }
        Ok(path)
    }

    /// Returns the explicitly set agent flags with absolute paths, except those passed by other means.
    fn flags(&self) -> Result<Vec<String>> {
        let mut flags = Vec::new();
        for flag in Agent::augment_args(clap::Command::new("agent")).get_arguments() {
            let (id, Some(name)) = (flag.get_id().as_str(), flag.get_long()) else { continue };
            let is_passed_separately =
                matches!(id, "config" | "data_dir" | "token") || (id == "kubeconfig" && self.is_system);
            if is_passed_separately || !is_explicit(self.matches, id) {
                continue;
            }
            if !flag.get_action().takes_values() {
                flags.push(format!("--{name}"));
                continue;
            }
            let is_path = self.matches.try_get_many::<PathBuf>(id).is_ok();
            for value in self.matches.get_raw(id).into_iter().flatten() {
                let value = if is_path { absolute(value)?.into_os_string() } else { value.to_owned() };
                flags.push(format!(
                    "--{name}={}",
                    value.to_str().with_context(|| format!("--{name} is not UTF-8"))?
                ));
            }
        }
        Ok(flags)
    }

    /// Returns the binary for the unit, installing a copy if needed. A system service cannot see home
    /// directories and must not run a user-writable file.
    fn program(&self) -> Result<PathBuf> {
        if let Some(program) = &self.arguments.program {
            return Ok(absolute(program)?);
        }
        let exe = std::env::current_exe()?;
        let is_installed = (exe.starts_with("/usr") || exe.starts_with("/opt")) && self.rooted(&exe).exists();
        if !self.is_system || is_installed {
            return Ok(exe);
        }
        // Replace by renaming, since the old binary may be running.
        let copy = self.prepare(Path::new(SYSTEM_PROGRAM))?;
        durable::write_with(&copy, 0o755, |to| std::io::copy(&mut fs::File::open(&exe)?, to))
            .with_context(|| format!("failed to copy the binary to {}", copy.display()))?;
        Ok(SYSTEM_PROGRAM.into())
    }

    /// Maps a path below `--root`, if set.
    fn rooted(&self, path: &Path) -> PathBuf {
        self.arguments
            .root
            .as_ref()
            .map_or(path.to_owned(), |root| root.join(path.strip_prefix("/").unwrap_or(path)))
    }

    /// Like `rooted`, and creates the parent directory.
    fn prepare(&self, path: &Path) -> Result<PathBuf> {
        let target = self.rooted(path);
        let directory = target.parent().unwrap_or(&target);
        fs::create_dir_all(directory).with_context(|| format!("failed to create {}", directory.display()))?;
        Ok(target)
    }
}

fn user_config() -> Result<PathBuf> {
    let set = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config"))).context("HOME is not set")
}

/// Writes a world-readable file.
fn write_public(path: &Path, text: &str) -> Result<()> {
    durable::write_with(path, 0o644, |file| std::io::Write::write_all(file, text.as_bytes()))
        .with_context(|| format!("failed to write {}", path.display()))
}

/// The text of the `EnvironmentFile`.
fn environment_file(token: Option<&str>) -> String {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let telemetry: Vec<_> = names.filter(|name| name.starts_with("OTEL_")).collect();
    let names = INHERITED.into_iter().chain(telemetry.iter().map(String::as_str));
    let inherited = names.filter_map(|name| Some((name, std::env::var(name).ok()?)));
    let all = token.map(|token| ("CORACLE_TOKEN", token.to_owned())).into_iter().chain(inherited);
    all.map(|(name, value)| format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\"")))
        .collect()
}

/// Returns the numeric group of a device. Never root's group, which would grant far more access.
fn device_group(device: &Path) -> Option<String> {
    let found = device.metadata();
    let group = found.as_ref().ok().filter(|data| data.gid() != 0).map(|data| data.gid().to_string());
    if group.is_none() && !found.is_ok_and(|data| data.mode() & 0o004 != 0) {
        terminal::warning(format!(
            "the service cannot open device {}: it is missing or accessible only to root",
            device.display()
        ));
    }
    group
}

fn start(is_system: bool) -> Result<()> {
    let run = |words: &[&str]| {
        let status = Command::new(words[0])
            .args(&words[1..])
            .status()
            .with_context(|| format!("failed to run {}", words[0]))?;
        ensure!(status.success(), "`{}` failed", words.join(" "));
        Ok(())
    };
    let scope = if is_system { "--system" } else { "--user" };
    if is_system {
        run(&["systemd-sysusers", "coracle.conf"])?;
    } else if run(&["loginctl", "enable-linger"]).is_err() {
        terminal::warning(
            Message::new("the agent will stop when you log out")
                .hint("run `sudo loginctl enable-linger $USER` to keep it running"),
        );
    }
    run(&["systemctl", scope, "daemon-reload"])?;
    run(&["systemctl", scope, "restart", UNIT])?;
    println!("started {UNIT}; follow its logs with `journalctl {scope} -fu {UNIT}`");
    Ok(())
}
