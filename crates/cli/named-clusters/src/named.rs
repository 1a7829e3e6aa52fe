//! Named clusters. Each has a directory in `$XDG_STATE_HOME/coracle/clusters`:
//!
//! | path | content |
//! |---|---|
//! | `lock` | the process ID. The cluster holds a flock(2) on it as its standard input, so it is running exactly while the file is locked |
//! | `cluster.json` | the [`Record`], written once the cluster is ready |
//! | `coracle.log` | the cluster's standard error |
//! | `data/` | the data directory of a persistent cluster |
//!
//! A lock on `clusters/.lock` serializes the short steps that claim, probe or remove a name.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::mpsc;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_cli_support::kubeconfig::{self, Entries};
use coracle_cli_support::terminal;
use coracle_hint::WithHint as _;
use coracle_util::durable::{self, Ephemeral};
use coracle_util::fs::remove_tree;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::launch::{self, Ready, STOP_TIMEOUT};

/// Longer names are rejected, since they become part of the names of nodes.
const NAME_BYTES_MAX: usize = 63;
const LOCK: &str = "lock";
const RECORD: &str = "cluster.json";
const LOG: &str = "coracle.log";
const DATA: &str = "data";

/// A cluster name. The cluster need not exist.
#[derive(Debug)]
pub struct Named {
    name: String,
    dir: PathBuf,
}

/// The settings of [`Named::create`].
pub struct NewCluster<'a> {
    /// The name of the context, and of its cluster and user.
    pub context: String,
    /// Arguments of `coracle up`.
    pub flags: Vec<OsString>,
    /// Whether the cluster's data survives a stop.
    pub is_persistent: bool,
    /// The kubeconfig to update instead of the default one.
    pub kubeconfig: Option<&'a Path>,
    /// Whether to keep the log of a cluster that fails to start.
    pub retain: bool,
    /// The error if a running cluster has this name. Scripts match kind's wording.
    pub duplicate_error: String,
}

/// What is known about a cluster that has been ready.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The name of the context, and of its cluster and user.
    pub context: String,
    /// What the cluster reported when it became ready.
    pub ready: Ready,
    /// The cluster's kubeconfig entries.
    pub entries: Entries,
    /// The value of `--image-rules`, and the directory that it is relative to.
    pub image_rules: Option<(PathBuf, PathBuf)>,
    /// The kubeconfig files that contain the entries.
    exported_to: BTreeSet<PathBuf>,
}

/// The state of a cluster's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The process is running, but the cluster is not ready yet.
    Starting,
    /// The cluster is ready.
    Running,
    /// The process has exited, or the cluster does not exist.
    Stopped,
}

impl Named {
    /// Accepts the names that kind accepts, apart from those that begin with a dot or a dash.
    pub fn new(name: &str) -> Result<Self> {
        let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        ensure!(
            name.len() <= NAME_BYTES_MAX
                && name.starts_with(is_alphanumeric)
                && name.chars().all(|c| is_alphanumeric(c) || c == '-' || c == '.'),
            "invalid cluster name {name:?}: expected up to {NAME_BYTES_MAX} lowercase letters, digits, dashes and dots"
        );
        Ok(Self { name: name.to_owned(), dir: root()?.join(name) })
    }

    /// All clusters, including stopped ones, sorted by name.
    pub fn all() -> Result<Vec<Self>> {
        let root = root()?;
        let mut all = Vec::new();
        let entries =
            if_exists(fs::read_dir(&root)).with_context(|| format!("failed to read {}", root.display()))?;
        for entry in entries.into_iter().flatten() {
            all.extend(Self::new(&entry?.file_name().to_string_lossy()).ok());
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Returns the record of a running cluster that satisfies `predicate`.
    ///
    /// # Errors
    /// If there is none and a record is unreadable, because that might have been the one.
    pub fn find_running(predicate: impl Fn(&Record) -> bool) -> Result<Option<Record>> {
        let mut outcome = Ok(None);
        for cluster in Self::all()? {
            match cluster.record_if_running() {
                Ok(Some(record)) if predicate(&record) => return Ok(Some(record)),
                Ok(_) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// The cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the cluster has a data directory that survives a stop.
    pub fn is_persistent(&self) -> bool {
        self.dir.join(DATA).exists()
    }

    /// Checks whether the cluster's process is running.
    pub fn status(&self) -> Result<Status> {
        let _guard = self.lock_names()?;
        Ok(match self.held_lock()? {
            None => Status::Stopped,
            Some(_) if self.dir.join(RECORD).exists() => Status::Running,
            Some(_) => Status::Starting,
        })
    }

    /// `None` if the cluster has not become ready.
    pub fn record(&self) -> Result<Option<Record>> {
        let path = self.dir.join(RECORD);
        let read = || {
            anyhow::Ok(if_exists(fs::read(&path))?.map(|bytes| serde_json::from_slice(&bytes)).transpose()?)
        };
        read().with_context(|| format!("failed to read {}", path.display()))
    }

    /// `None` unless the cluster is running.
    pub fn record_if_running(&self) -> Result<Option<Record>> {
        if self.status()? == Status::Running { self.record() } else { Ok(None) }
    }

    /// Returns the record of a running cluster, and fails for any other.
    pub fn running(&self) -> Result<Record> {
        self.record_if_running()?
            .with_context(|| format!("cluster {:?} is not running", self.name))
            .hint("list the clusters with `coracle cluster list`")
    }

    /// Opens the cluster's log.
    pub fn log(&self) -> Result<File> {
        let log = if_exists(File::open(self.dir.join(LOG))).context("failed to open the cluster's log")?;
        log.with_context(|| format!("unknown cluster {:?}", self.name))
    }

    /// Starts the cluster and makes it the current context. Replaces a stopped ephemeral cluster, and restarts a
    /// stopped persistent one.
    pub fn create(&self, new: &NewCluster<'_>) -> Result<Record> {
        let kubeconfig = kubeconfig::path_to_update(new.kubeconfig)?;
        let is_restart = self.is_persistent();
        let (mut child, log) = self.spawn(new)?;
        let created = launch::wait_until_ready(&mut child, &log).and_then(|ready| {
            let rules = launch::value_of(&new.flags, "--image-rules").map(OsString::from);
            let rules =
                rules.or_else(|| std::env::var_os("CORACLE_IMAGE_RULES")).filter(|path| !path.is_empty());
            let mut record = Record {
                context: new.context.clone(),
                entries: Entries::read(&ready.kubeconfig, &new.context)?,
                ready,
                image_rules: rules.map(PathBuf::from).zip(std::env::current_dir().ok()),
                exported_to: BTreeSet::new(),
            };
            self.export(&mut record, &kubeconfig)?;
            Ok(record)
        });
        if created.is_err() {
            // Only this process's own cluster is stopped: the name may have been claimed again already.
            if child.try_wait()?.is_none() {
                kill_process(Pid::from_child(&child), Signal::TERM)?;
                child.wait()?;
            }
            if !new.retain && !is_restart {
                self.remove_if_stopped()?;
            }
        }
        created
    }

    /// Adds the cluster to a kubeconfig and makes it the current context.
    pub fn export(&self, record: &mut Record, kubeconfig: &Path) -> Result<()> {
        record.exported_to.insert(std::path::absolute(kubeconfig)?);
        // The record of an ephemeral cluster need not survive a power cut.
        let _unsynced = (!self.is_persistent())
            .then(|| self.dir.canonicalize())
            .transpose()?
            .map(|dir| Ephemeral::mark(&dir));
        durable::write(&self.dir.join(RECORD), serde_json::to_vec(record)?)
            .with_context(|| format!("failed to write to {}", self.dir.display()))?;
        record.entries.add_to(kubeconfig)
    }

    /// Stops the cluster, and removes its state and its kubeconfig entries. Returns whether it existed.
    pub fn delete(&self, kubeconfig: Option<&Path>) -> Result<bool> {
        if !self.dir.try_exists()? {
            return Ok(false);
        }
        let record = self.record().unwrap_or_else(|error| {
            terminal::warning(format!("{error:#}"));
            None
        });
        let simulated = record.as_ref().and_then(|record| record.ready.simulated());
        let unexported = record.map_or(Ok(()), |record| unexport(&record, kubeconfig));
        self.stop().with_context(|| format!("failed to stop cluster {}", self.name))?;
        self.remove_if_stopped()?;
        simulated.into_iter().for_each(terminal::note);
        unexported.map(|()| true)
    }

    /// Claims the name and starts the process. Returns it with its log.
    fn spawn(&self, new: &NewCluster<'_>) -> Result<(Child, File)> {
        let name = &self.name;
        let _guard = self.lock_names()?;
        if self.held_lock()?.is_some() {
            bail!(anyhow!("{}", new.duplicate_error).hint("delete that cluster, or choose another name"));
        }
        ensure!(
            new.is_persistent || !self.is_persistent(),
            anyhow!("a stopped persistent cluster with the name {name:?} already exists")
                .hint(format!("start it with `coracle cluster create {name} --persistent`, or delete it"))
        );
        // The entries of a stopped cluster are of no use, so this need not succeed.
        if let Ok(Some(stale)) = self.record() {
            let _ = unexport(&stale, None);
        }
        let mut flags = new.flags.clone();
        match new.is_persistent {
            true => flags.extend(["--data-dir".into(), self.dir.join(DATA).into()]),
            false => flags.push("--ephemeral".into()),
        }
        // Named clusters are for tests, so they schedule backups only on request.
        if new.is_persistent && !flags.iter().any(|flag| flag.as_encoded_bytes().starts_with(b"--backup-")) {
            flags.push("--backup-interval=0s".into());
        }
        let files = || {
            fs::create_dir_all(if new.is_persistent { self.dir.join(DATA) } else { self.dir.clone() })?;
            [RECORD, LOCK, LOG]
                .iter()
                .try_for_each(|name| if_exists(fs::remove_file(self.dir.join(name))).map(drop))?;
            let lock = File::create_new(self.dir.join(LOCK))?;
            lock.lock()?;
            io::Result::Ok((lock, File::create_new(self.dir.join(LOG))?))
        };
        let (mut lock, log) =
            files().with_context(|| format!("failed to write to {}", self.dir.display()))?;
        let child = launch::spawn(&flags, lock.try_clone()?.into(), &log)?;
        write!(lock, "{}", child.id())?;
        Ok((child, log))
    }

    /// Terminates the process, if any, and waits until it has exited. An ephemeral cluster loses its state.
    pub fn stop(&self) -> Result<()> {
        let guard = self.lock_names()?;
        let Some(lock) = self.held_lock()? else { return Ok(()) };
        drop(guard);
        let pid = io::read_to_string(&lock)?
            .parse::<u32>()
            .ok()
            .and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        let pid = pid.context("its process ID is unknown")?;
        let locked = lock.metadata()?;
        let (sender, exited) = mpsc::channel();
        std::thread::spawn(move || sender.send(lock.lock_shared()));
        for signal in [Signal::TERM, Signal::KILL] {
            if may_hold(pid, &locked) {
                // This fails if the process has just exited.
                let _ = kill_process(pid, signal);
            }
            if let Ok(outcome) = exited.recv_timeout(STOP_TIMEOUT) {
                return Ok(outcome?);
            }
        }
        bail!(
            anyhow!("process {} has not exited", pid.as_raw_nonzero())
                .hint("it may belong to another container or machine")
        )
    }

    fn remove_if_stopped(&self) -> Result<()> {
        let _guard = self.lock_names()?;
        if self.held_lock()?.is_none() {
            if_exists(remove_tree(&self.dir))
                .with_context(|| format!("failed to remove {}", self.dir.display()))?;
        }
        Ok(())
    }

    /// Returns the lock file if the cluster's process holds it.
    fn held_lock(&self) -> Result<Option<File>> {
        let failed = || format!("failed to check whether cluster {} is running", self.name);
        let Some(lock) = if_exists(File::open(self.dir.join(LOCK))).with_context(failed)? else {
            return Ok(None);
        };
        match lock.try_lock_shared() {
            Ok(()) => Ok(None),
            Err(TryLockError::WouldBlock) => Ok(Some(lock)),
            Err(TryLockError::Error(error)) => Err(error).with_context(failed),
        }
    }

    fn lock_names(&self) -> Result<File> {
        let root = durable::parent(&self.dir);
        let lock = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(root)?;
            let lock = File::create(root.join(".lock"))?;
            lock.lock().map(|()| lock)
        };
        lock()
            .with_context(|| format!("failed to lock {}", root.display()))
            .hint("set XDG_STATE_HOME to a writable directory")
    }
}

/// Removes a cluster's entries from the files that it was added to, and from the current ones, which may be copies.
fn unexport(record: &Record, kubeconfig: Option<&Path>) -> Result<()> {
    let current = kubeconfig::paths(kubeconfig);
    let outcomes: Vec<_> =
        record.exported_to.iter().chain(&current).map(|path| record.entries.remove_from(path)).collect();
    outcomes.into_iter().collect()
}

/// Whether `pid` may be the process that holds a lock. It is not if the cluster runs in another PID namespace.
fn may_hold(pid: Pid, lock: &fs::Metadata) -> bool {
    match fs::metadata(format!("/proc/{}/fd/0", pid.as_raw_nonzero())) {
        Ok(stdin) => (stdin.dev(), stdin.ino()) == (lock.dev(), lock.ino()),
        Err(error) => error.kind() != ErrorKind::NotFound || !Path::new("/proc/self").exists(),
    }
}

fn root() -> Result<PathBuf> {
    Ok(state_dir()?.join("clusters"))
}

/// The directory for the user's state, `$XDG_STATE_HOME/coracle`.
pub fn state_dir() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = set("XDG_STATE_HOME").or_else(|| Some(set("HOME")?.join(".local/state")));
    let state = state.context("failed to locate the named clusters").hint("set HOME or XDG_STATE_HOME")?;
    Ok(std::path::absolute(state)?.join("coracle"))
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
