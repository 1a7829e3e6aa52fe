//! Starts `coracle up` in a new session, and waits for its report that the cluster is ready.
//!
//! If the starting process dies before that, `coracle up` fails to write the report, and stops.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_cli_support::{DEBUG_BUILD_NOTE, terminal};
use coracle_hint::{Message, WithHint as _};
use coracle_util::proxy_url::ProxyUrl;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};

/// How long a cluster may take to stop before it is killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of the log that is printed or saved. Older output is omitted.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// Prefix of the error message that a command prints when it fails.
const ERROR_PREFIX: &str = "error: ";
/// Flags that keep the clusters of one machine apart, unless the user sets them.
const DEFAULT_FLAGS: [[&str; 2]; 2] = [["--port", "0"], ["--node-ip", "auto"]];

/// The output of `coracle up -o json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ready {
    /// The administrator's kubeconfig.
    pub kubeconfig: PathBuf,
    /// The cluster's data directory.
    pub data_dir: PathBuf,
    /// The names of the nodes.
    pub nodes: Vec<String>,
    #[serde(rename = "nodeIPs")]
    node_ips: Vec<Ipv4Addr>,
    proxy: Option<String>,
    /// The directory of the cluster's compiled code, if it has one.
    pub code_cache_dir: Option<PathBuf>,
    /// The size in bytes from which the cluster compiles modules with Winch, if it does.
    pub winch_threshold: Option<usize>,
}

impl Ready {
    /// The variables through which programs use the cluster.
    pub fn environment(&self, with_proxy: bool) -> Result<Vec<(&'static str, String)>> {
        let mut variables = vec![
            ("KUBECONFIG", self.kubeconfig.display().to_string()),
            ("CORACLE_NODE_IP", self.node_ips.first().map(Ipv4Addr::to_string).unwrap_or_default()),
            ("CORACLE_DATA_DIR", self.data_dir.display().to_string()),
        ];
        if with_proxy {
            let url = self
                .proxy
                .as_ref()
                .context("the cluster has no proxy")
                .hint("create it with --proxy, or with CORACLE_UP_FLAGS=--proxy-port=0 for kind")?;
            let inherited = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).ok();
            variables.extend(url.parse::<ProxyUrl>()?.environment(inherited.as_deref()));
        }
        Ok(variables)
    }

    /// Lists the containers that were simulated, if any. The cluster's directory must still exist.
    pub fn simulated(&self) -> Option<String> {
        coracle_image_rules::report::summary(&self.data_dir).unwrap_or_else(|error| {
            Some(format!("warning: failed to list the simulated containers: {error}"))
        })
    }
}

/// Starts `coracle up` with `flags`, writing to `log`.
pub fn spawn(flags: &[OsString], stdin: Stdio, log: &File) -> Result<Child> {
    let mut command = Command::new(std::env::current_exe().context("failed to locate the coracle binary")?);
    // The file may be called `kind`.
    command.arg0("coracle").args(["up", "--output=json"]).args(flags);
    command.args(DEFAULT_FLAGS.iter().filter(|[name, _]| value_of(flags, name).is_none()).flatten());
    command.env_remove("CORACLE_DATA_DIR").stdin(stdin).stdout(Stdio::piped()).stderr(log.try_clone()?);
    detach(&mut command, inherited_descriptors(flags));
    command.spawn().context("failed to run coracle up")
}

/// Waits until the cluster is ready, and prints what it has logged so far.
pub fn wait_until_ready(child: &mut Child, log: &File) -> Result<Ready> {
    let mut line = String::new();
    BufReader::new(child.stdout.take().context("failed to capture output")?).read_line(&mut line)?;
    let ready = serde_json::from_str(&line).ok();
    if ready.is_none() && !line.is_empty() {
        child.kill()?;
    }
    let status = ready.is_none().then(|| child.wait()).transpose()?;
    let log = read_log(log)?;
    let log = String::from_utf8_lossy(&log);
    // Scripts run these commands, and expect no output unless something needs attention.
    let lines: Vec<&str> = log.lines().filter(|line| *line != DEBUG_BUILD_NOTE).collect();
    // The cluster's error and hints become this command's, so that only one error is printed.
    let error_at = lines.iter().rposition(|line| line.starts_with(ERROR_PREFIX)).filter(|_| ready.is_none());
    let (output, error) = lines.split_at(error_at.unwrap_or(lines.len()));
    output.iter().for_each(terminal::note);
    match (ready, error.join("\n").strip_prefix(ERROR_PREFIX)) {
        (Some(ready), _) => Ok(ready),
        (None, Some(error)) => Err(Message::parse(error).into_error().context("failed to start the cluster")),
        (None, None) => {
            bail!("failed to start the cluster: coracle up exited with {}", status.unwrap_or_default())
        }
    }
}

/// Reads the end of a log without moving the offset, which the cluster may share.
pub fn read_log(log: &File) -> Result<Vec<u8>> {
    let length = log.metadata()?.len();
    let start = length.saturating_sub(LOG_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(length - start)?];
    log.read_exact_at(&mut bytes, start).context("failed to read the cluster's log")?;
    Ok(bytes)
}

/// Returns the value of `--name=VALUE` or `--name VALUE`.
pub fn value_of<'a>(flags: &'a [OsString], name: &str) -> Option<&'a OsStr> {
    flags.iter().enumerate().find_map(|(index, flag)| {
        match flag.as_bytes().strip_prefix(name.as_bytes())? {
            [] => flags.get(index + 1).map(OsString::as_os_str),
            [b'=', value @ ..] => Some(OsStr::from_bytes(value)),
            _ => None,
        }
    })
}

/// The descriptors that the cluster must not hold open: a caller such as Bats waits for its pipes to close. Those
/// that a flag names, as with `<(…)`, are needed.
fn inherited_descriptors(flags: &[OsString]) -> Vec<RawFd> {
    let entries = fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    let open = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    let is_named =
        |fd: RawFd| flags.iter().any(|flag| flag.as_bytes().ends_with(format!("/fd/{fd}").as_bytes()));
    open.filter(|fd| *fd > 2 && !is_named(*fd)).collect()
}

/// Keeps signals for the caller's terminal or process group from the cluster, which needs time to clean up.
#[expect(unsafe_code, reason = "std has no stable way to start a session or to close inherited descriptors")]
fn detach(command: &mut Command, inherited: Vec<RawFd>) {
    // SAFETY: the closure only makes system calls, which is allowed after `fork`. Setting a flag on a descriptor that
    // has been closed since fails without effect.
    unsafe {
        command.pre_exec(move || {
            for fd in &inherited {
                let _ = fcntl_setfd(BorrowedFd::borrow_raw(*fd), FdFlags::CLOEXEC);
            }
            rustix::process::setsid()?;
            Ok(())
        });
    }
}
