//! Writes a systemd unit for an [`agent`] or a server with the given flags, and starts it.
//!
//! The token and the inherited variables, which may contain passwords, go in an owner-only file instead of the unit.
//! Settings from `--config` are copied into the unit, because its sandbox depends on them and the service account may
//! be unable to read the file.

pub(super) mod agent;
#[cfg(feature = "server")]
pub(super) mod server;
mod unit;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ArgMatches;
use coracle_hint::{Message, WithHint as _};
use coracle_util::durable;

use crate::cli::{NodeArgs, ServiceArgs, is_explicit};
use crate::terminal;
use unit::{ACCOUNT, Sandbox, Unit};

pub(super) const SYSTEM_DATA_DIR: &str = "/var/lib/coracle";
const SYSTEM_PROGRAM: &str = "/usr/local/bin/coracle";
/// Environment variables that are copied into the environment of every service.
const INHERITED: [&str; 7] =
    ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy", "SSL_CERT_FILE"];
/// The flags that do not go on the service's command line.
const PASSED_SEPARATELY: [&str; 3] = ["config", "data_dir", "token"];
/// The flags that name a file which the service creates.
const OUTPUT_FLAGS: [&str; 2] = ["audit_log_path", "gateway_access_log"];
/// Seconds a service has to stop, on top of its pods' shutdown grace period.
const STOP_MARGIN_S: u64 = 30;

/// The command that a service runs.
struct Service<'a> {
    /// `agent` or `server`, which names the unit and the environment file.
    role: &'static str,
    /// The subcommand and its flags.
    command: clap::Command,
    config: Option<&'a Path>,
    data_dir: &'a Path,
    token: Option<&'a str>,
    kubeconfig: Option<&'a Path>,
    /// A directory for backups, which the service must own.
    backup_dir: Option<&'a Path>,
    /// Further variables to copy, by the beginning of their names.
    inherited_prefixes: &'static [&'static str],
    node: &'a NodeArgs,
}

struct Installation<'a> {
    service: Service<'a>,
    arguments: &'a ServiceArgs,
    matches: &'a ArgMatches,
    is_system: bool,
    data_dir: PathBuf,
}

impl<'a> Installation<'a> {
    /// Checks that the service can be installed, without changing anything.
    fn new(service: Service<'a>, arguments: &'a ServiceArgs, matches: &'a ArgMatches) -> Result<Self> {
        // The service inherits the variables, and would fail to start with invalid ones.
        coracle_telemetry::Config::from_env()?;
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

        let has_own_dir = !is_system || is_explicit(matches, "data_dir");
        let data_dir = if has_own_dir { absolute(service.data_dir)? } else { SYSTEM_DATA_DIR.into() };
        Ok(Self { service, arguments, matches, is_system, data_dir })
    }

    /// Writes the files and, without `--root`, starts the service.
    fn run(&self) -> Result<()> {
        println!("wrote {}", self.write()?.display());
        if let Some(file) = self.service.config {
            terminal::note(format!("copied the settings from {} into the unit", file.display()));
            let command = self.service.command.get_name();
            terminal::hint(format!("run `coracle {command} install` again after changing that file"));
        }
        if self.arguments.root.is_some() { Ok(()) } else { self.start() }
    }

    fn start(&self) -> Result<()> {
        if self.is_system {
            run(&["systemd-sysusers", "coracle.conf"])?;
            // Root or another user may have run Coracle in the directory, or restored a backup to it.
            if self.data_dir.join("VERSION").try_exists()? && !self.is_running() {
                run(&["chown", "-R", &format!("{ACCOUNT}:"), &self.data_dir.to_string_lossy()])?;
            }
        } else if run(&["loginctl", "enable-linger"]).is_err() {
            terminal::warning(
                Message::new("the service will stop when you log out")
                    .hint("run `sudo loginctl enable-linger $USER` to keep it running"),
            );
        }

        let scope = self.scope();
        let unit = self.unit_name();
        run(&["systemctl", scope, "daemon-reload"])?;
        run(&["systemctl", scope, "restart", &unit])?;
        println!("started {unit}; follow its logs with `journalctl {scope} -fu {unit}`");
        Ok(())
    }

    fn is_running(&self) -> bool {
        run(&["systemctl", self.scope(), "is-active", "--quiet", &self.unit_name()]).is_ok()
    }

    fn scope(&self) -> &'static str {
        if self.is_system { "--system" } else { "--user" }
    }

    fn unit_name(&self) -> String {
        format!("coracle-{}.service", self.service.role)
    }

    /// Writes all files and returns the unit's path.
    fn write(&self) -> Result<PathBuf> {
        let service = &self.service;
        let config = if self.is_system { "/etc".into() } else { user_config()? };
        let units = config.join(if self.is_system { "systemd/system" } else { "systemd/user" });
        let environment = config.join(format!("coracle/{}.env", service.role));

        let kubeconfig = service.kubeconfig.map(absolute).transpose()?;
        let readable = self.readable_paths()?;
        let writable = self.arguments.writable.iter().map(absolute).collect::<Result<Vec<_>, _>>()?;
        let devices = &service.node.devices;
        let system = self.is_system.then(|| Sandbox {
            data_dir: is_explicit(self.matches, "data_dir").then_some(&self.data_dir),
            backup_dir: service.backup_dir,
            kubeconfig: kubeconfig.as_deref(),
            readable: readable.iter().map(PathBuf::as_path).collect(),
            writable: writable.iter().map(PathBuf::as_path).collect(),
            devices: devices.iter().map(|device| (device.path.as_path(), device.is_read_only)).collect(),
            groups: devices.iter().filter_map(|device| device_group(&device.path)).collect(),
        });
        let start = [
            self.program()?.display().to_string(),
            service.command.get_name().to_owned(),
            format!("--data-dir={}", self.data_dir.display()),
        ];
        let unit = Unit {
            role: service.role,
            subcommand: service.command.get_name(),
            command: start.into_iter().chain(self.flags()?).collect(),
            environment: &environment,
            stop_timeout_s: service.node.shutdown_grace_period.as_secs() + STOP_MARGIN_S,
            system,
        };
        let text = unit.text()?;

        durable::write(&self.prepare(&environment)?, environment_file(service))?;
        if self.is_system {
            let account = format!("u {ACCOUNT} - \"Coracle\" {SYSTEM_DATA_DIR}\n");
            write_public(&self.prepare(Path::new("/etc/sysusers.d/coracle.conf"))?, &account)?;
        }
        let name = self.unit_name();
        let path = self.prepare(&units.join(&name))?;
        write_public(&path, &text)?;
        // Create the symlink directly, since `systemctl enable` cannot always run.
        let link = self.prepare(&units.join(format!("{}.wants/{name}", unit.target())))?;
        if !link.is_symlink() {
            std::os::unix::fs::symlink(units.join(name), link)?;
        }
        Ok(path)
    }

    /// The explicitly set flags, except those that are passed by other means.
    fn explicit_flags(&self) -> impl Iterator<Item = &clap::Arg> {
        self.service.command.get_arguments().filter(|flag| {
            let id = flag.get_id().as_str();
            let is_passed_separately =
                PASSED_SEPARATELY.contains(&id) || (id == "kubeconfig" && self.is_system);
            !is_passed_separately && is_explicit(self.matches, id)
        })
    }

    /// The files and directories that flags name for reading. The sandbox would hide those in home directories.
    fn readable_paths(&self) -> Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for id in self.explicit_flags().map(|flag| flag.get_id().as_str()) {
            let Ok(Some(values)) = self.matches.try_get_many::<PathBuf>(id) else { continue };
            if !OUTPUT_FLAGS.contains(&id) {
                paths.extend(values.map(absolute).collect::<Result<Vec<_>, _>>()?);
            }
        }
        Ok(paths)
    }

    /// Formats the explicitly set flags, with absolute paths.
    fn flags(&self) -> Result<Vec<String>> {
        let mut flags = Vec::new();
        for flag in self.explicit_flags() {
            let id = flag.get_id().as_str();
            let Some(name) = flag.get_long() else { continue };
            if !flag.get_action().takes_values() {
                flags.push(format!("--{name}"));
                continue;
            }
            let is_path = self.matches.try_get_many::<PathBuf>(id).is_ok();
            for value in self.matches.get_raw(id).into_iter().flatten() {
                // `-` stands for stdout.
                let value = if is_path && value != "-" {
                    absolute(value)?.into_os_string()
                } else {
                    value.to_owned()
                };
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
fn environment_file(service: &Service<'_>) -> String {
    let is_inherited = |name: &str| {
        INHERITED.contains(&name) || service.inherited_prefixes.iter().any(|prefix| name.starts_with(prefix))
    };
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let token = service.token.map(|token| ("CORACLE_TOKEN".to_owned(), token.to_owned()));
    let all = token.into_iter().chain(variables.filter(|(name, _)| is_inherited(name)));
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

fn run(words: &[&str]) -> Result<()> {
    let status = Command::new(words[0]).args(&words[1..]).status();
    let status = status.with_context(|| format!("failed to run {}", words[0]))?;
    ensure!(status.success(), "`{}` failed", words.join(" "));
    Ok(())
}
