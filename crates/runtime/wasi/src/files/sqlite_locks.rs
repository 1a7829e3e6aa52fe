//! Replaces the lock directories of a SQLite that is embedded in a guest with locks owned by the instance.
//!
//! WASI has no file locks, so SQLite locks `NAME` by creating the directory `NAME.lock`, which would outlive a killed
//! instance. SQLite opens its files with `O_NOFOLLOW`. While an instance has `NAME` open that way, creating and
//! removing `NAME.lock` takes and releases a lock instead, and no directory appears.
//!
//! Instances of one process queue for a database in order. A [`DatabaseLock`] excludes other processes and backups.
//! Other guests still create the directory, so the directory and the lock exclude each other.
//!
//! A core module can also take the same lock through a descriptor, as with `flock`. Go programs do.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_file_broker::DatabaseLock;
use coracle_util::budget::Resource;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use tokio::time::{Instant, sleep, timeout};
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorFlags, DescriptorType, ErrorCode, OpenFlags};

use super::node::{FileId, OpenFile, Result};
use super::operations::FileDescription;
use super::path::{BaseDirectory, check_path, resolve};
use super::permit::OpenPermit;
use crate::blocking::spawn_blocking;

const LOCK_SUFFIX: &str = ".lock";
const JOURNAL_SUFFIX: &str = "-journal";
/// How long one attempt waits for other instances. SQLite then sleeps for up to as long, and retries until its sleeps
/// add up to the busy timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long one attempt waits for a backup, and how often it checks.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(5);

type Queue = tokio::sync::RwLock<()>;

/// The queue of each locked database.
static QUEUES: Mutex<BTreeMap<FileId, Weak<Queue>>> = Mutex::new(BTreeMap::new());

/// One instance's locks, which are released with the last clone. Allocates nothing until a file is registered.
#[derive(Clone, Default)]
pub(crate) struct SqliteLocks(Option<Arc<Mutex<State>>>);

/// Each entry holds a permit, so the limit on open files bounds the collections.
#[derive(Default)]
struct State {
    /// With their descriptors and paths, oldest first.
    open: Vec<(u32, String, Database)>,
    /// By the path of the database.
    held: BTreeMap<String, Lock>,
    /// By the descriptor that was locked.
    descriptors: BTreeMap<u32, Lock>,
}

/// Whether a lock excludes all others, or only exclusive ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

/// An open file that may be a database.
#[derive(Clone)]
struct Database {
    file: OpenFile,
    is_writable: bool,
    permit: OpenPermit,
}

struct Lock {
    /// Must be dropped before the next instance gets its turn.
    host: Option<DatabaseLock>,
    _turn: Turn,
    _permit: OpenPermit,
    file: FileId,
    mode: LockMode,
}

/// Excludes the other locks of this process.
enum Turn {
    Shared { _guard: OwnedRwLockReadGuard<()> },
    Exclusive { _guard: OwnedRwLockWriteGuard<()> },
}

impl SqliteLocks {
    /// Returns the path to register a file with, if it is being opened as SQLite would.
    pub(crate) fn database_path(base: &BaseDirectory, path: &str, follow: bool) -> Option<String> {
        (base.is_root && !follow && check_path(path).is_ok()).then(|| path.to_owned())
    }

    /// Registers a file under its [`Self::database_path`].
    pub(crate) fn register(
        &mut self,
        descriptor: u32,
        path: String,
        opened: FileDescription,
        permit: OpenPermit,
    ) {
        if let FileDescription::File { file, write, .. } = opened {
            let database = Database { file, is_writable: write, permit };
            self.0.get_or_insert_default().lock().open.push((descriptor, path, database));
        }
    }

    /// Releases the descriptor's own lock, but not that of a directory, which may belong to another connection.
    pub(crate) fn unregister(&self, descriptor: u32) {
        if let Some(state) = &self.0 {
            state.lock().open.retain(|(open, ..)| *open != descriptor);
        }
        self.unlock_descriptor(descriptor);
    }

    /// Locks a file until its descriptor is unlocked or closed. As with `flock`, a change of mode first releases the
    /// lock. A request for the current mode yields to a waiting backup. With `may_queue`, this waits up to
    /// [`QUEUE_TIMEOUT`] for other instances.
    ///
    /// # Errors
    /// `Exist` if there is a conflicting lock, and `Busy` during a backup.
    pub(crate) async fn lock_descriptor(
        &mut self,
        descriptor: u32,
        opened: FileDescription,
        mode: LockMode,
        may_queue: bool,
        permit: OpenPermit,
    ) -> Result<()> {
        let FileDescription::File { file, read, write } = opened else { return Err(ErrorCode::Unsupported) };
        let identity = file.identity()?;
        let state = self.0.get_or_insert_default();

        let is_own_conflict = {
            let mut state = state.lock();
            if let Some(lock) = state.descriptors.get(&descriptor)
                && lock.mode == mode
            {
                return lock.yield_to_backup();
            }
            state.descriptors.remove(&descriptor);
            state.descriptors.values().any(|lock| lock.file == identity)
        };
        // The instance cannot release its other lock during this call.
        let patience = if may_queue && !is_own_conflict { QUEUE_TIMEOUT } else { Duration::ZERO };

        // The host's lock must match the access mode of the file.
        let is_writable = write && (mode == LockMode::Exclusive || !read);
        let lock = Database { file, is_writable, permit }.try_lock(mode, patience).await?;
        state.lock().descriptors.insert(descriptor, lock);
        Ok(())
    }

    pub(crate) fn unlock_descriptor(&self, descriptor: u32) {
        if let Some(state) = &self.0 {
            state.lock().descriptors.remove(&descriptor);
        }
    }

    /// Creates a directory, or takes the lock that it stands for. `permit` is that of `base`.
    pub(crate) async fn create_directory(
        &self,
        base: BaseDirectory,
        path: String,
        permit: OpenPermit,
    ) -> Result<()> {
        let memory = permit.budget().reserve(Resource::Memory, path.len() as u64);
        let memory = memory.map_err(|_| ErrorCode::InsufficientMemory)?;
        // Blocking operations keep the path charged if the call is canceled.
        let target = Arc::new((base, path, permit, memory));
        let (base, path, permit, _) = &*target;
        let shared = Arc::clone(&target);
        if base.is_root && self.lock(path).await? {
            let error = match spawn_blocking(move || shared.0.stat_at(&shared.1, false)).await {
                Err(ErrorCode::NoEntry) => return Ok(()),
                Err(error) => error,
                Ok(_) => ErrorCode::Exist,
            };
            self.release(path);
            return Err(error);
        }
        let lock = if path.ends_with(LOCK_SUFFIX)
            && let Some(FileDescription::File { file, .. }) =
                spawn_blocking(move || open_locked_file(&shared.0, &shared.1)).await?
        {
            let database = Database { file, is_writable: false, permit: permit.clone() };
            match database.lock().await {
                Err(ErrorCode::Exist) => return Err(ErrorCode::Exist),
                // Directories must also work on a file system without locks.
                lock => lock.ok(),
            }
        } else {
            None
        };
        spawn_blocking(move || {
            let _lock = lock;
            target.0.create_directory(&target.1)
        })
        .await
    }

    /// Takes the lock that `directory` stands for. Returns `false` if it is an ordinary directory.
    ///
    /// # Errors
    /// `Exist` if the database is busy.
    async fn lock(&self, directory: &str) -> Result<bool> {
        let (Some(state), Some(path)) = (&self.0, directory.strip_suffix(LOCK_SUFFIX)) else {
            return Ok(false);
        };
        if self.holds(path) {
            return Err(ErrorCode::Exist);
        }
        let Some(database) = state.lock().find(path) else { return Ok(false) };
        let lock = database.lock().await?;
        state.lock().held.insert(path.to_owned(), lock);
        Ok(true)
    }

    /// Releases the lock that `directory` stands for. Returns `false` if there is none.
    pub(crate) fn unlock(&self, base: &BaseDirectory, directory: &str) -> bool {
        base.is_root && self.release(directory)
    }

    fn release(&self, directory: &str) -> bool {
        let (Some(state), Some(path)) = (&self.0, directory.strip_suffix(LOCK_SUFFIX)) else { return false };
        state.lock().held.remove(path).is_some()
    }

    /// Runs an operation that changes a file. One that continues after its instance is killed must own a clone, or it
    /// could run during the next holder's recovery.
    pub(crate) fn hold_during<T>(&self, operation: impl FnOnce() -> T) -> T {
        operation()
    }

    /// Removes a file. Removing a journal commits a transaction, which SQLite by default does not make durable.
    pub(crate) fn remove_file(&self, base: &BaseDirectory, path: &str) -> Result<()> {
        if !path.strip_suffix(JOURNAL_SUFFIX).is_some_and(|database| self.holds(database)) {
            return base.remove_file(path);
        }
        let (parent, name) = resolve(base, path, false)?.into_removable_entry()?;
        parent.remove_file(&name)?;
        parent.sync()
    }

    /// Whether the instance has locked a database.
    pub(crate) fn holds_any(&self) -> bool {
        self.0.as_ref().is_some_and(|state| !state.lock().held.is_empty())
    }

    fn holds(&self, path: &str) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().held.contains_key(path))
    }
}

impl State {
    /// Any connection may be the caller, so this prefers a writable descriptor of the file that was opened last.
    fn find(&self, path: &str) -> Option<Database> {
        let mut all = self.open.iter().rev().filter(|open| open.1 == path).map(|open| &open.2);
        let last = all.next()?;
        let writable = all.find(|other| {
            !last.is_writable && other.is_writable && other.file.identity() == last.file.identity()
        });
        Some(writable.unwrap_or(last).clone())
    }
}

impl Database {
    async fn lock(self) -> Result<Lock> {
        let give_up = Instant::now() + BACKUP_TIMEOUT;
        while Instant::now() < give_up {
            match self.try_lock(LockMode::Exclusive, QUEUE_TIMEOUT).await {
                // The other instances must also wait here, where their busy timeouts do not run.
                Err(ErrorCode::Busy) => sleep(BACKUP_POLL_INTERVAL).await,
                result => return result,
            }
        }
        Err(ErrorCode::Exist)
    }

    /// Waits up to `patience` for other instances. Fails with `Exist` on a conflict, and with `Busy` during a backup.
    async fn try_lock(&self, mode: LockMode, patience: Duration) -> Result<Lock> {
        let file = self.file.identity()?;
        let queue = queue(file);
        let wait = async {
            match mode {
                LockMode::Shared => Turn::Shared { _guard: queue.read_owned().await },
                LockMode::Exclusive => Turn::Exclusive { _guard: queue.write_owned().await },
            }
        };
        let turn = timeout(patience, wait).await.map_err(|_| ErrorCode::Exist)?;

        let mut lock = Lock { host: None, _turn: turn, _permit: self.permit.clone(), file, mode };
        if let OpenFile::Host(file) = &self.file {
            let host = lock.host.insert(DatabaseLock::new(Arc::clone(file.file()), self.is_writable));
            if !host.try_lock_gate()? {
                return Err(ErrorCode::Busy);
            }
            if !host.try_lock_data()? {
                return Err(ErrorCode::Exist);
            }
            host.unlock_gate()?;
        }
        Ok(lock)
    }
}

impl Lock {
    /// Shares the data with a backup that holds the gate, and fails with `Busy` until it has finished.
    fn yield_to_backup(&self) -> Result<()> {
        let Some(host) = &self.host else { return Ok(()) };
        if !host.try_lock_gate()? {
            host.share_data()?;
            return Err(ErrorCode::Busy);
        }

        let is_locked = host.try_lock_data()?;
        host.unlock_gate()?;
        if is_locked { Ok(()) } else { Err(ErrorCode::Busy) }
    }
}

/// Opens the regular file that `directory` would lock, if the guest can read one.
fn open_locked_file(base: &BaseDirectory, directory: &str) -> Result<Option<FileDescription>> {
    let Some(path) = directory.strip_suffix(LOCK_SUFFIX) else { return Ok(None) };
    let opened = base.stat_at(path, true).and_then(|(stat, _)| {
        let open = || base.open(path, true, OpenFlags::empty(), DescriptorFlags::READ);
        (stat.type_ == DescriptorType::RegularFile).then(open).transpose()
    });
    match opened {
        Err(ErrorCode::NoEntry | ErrorCode::Access | ErrorCode::NotPermitted | ErrorCode::Loop) => Ok(None),
        opened => opened,
    }
}

fn queue(file: FileId) -> Arc<Queue> {
    let mut queues = QUEUES.lock();
    queues.retain(|_, queue| queue.strong_count() > 0);
    let entry = queues.entry(file).or_default();
    let queue = entry.upgrade().unwrap_or_default();
    *entry = Arc::downgrade(&queue);
    queue
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use coracle_util::budget::Budget;
    use tempfile::NamedTempFile;
    use tokio::sync::Semaphore;

    use super::*;

    /// An instance that has opened `file` as `db`.
    fn instance(file: &NamedTempFile) -> SqliteLocks {
        let permit = OpenPermit::acquire(&Arc::new(Semaphore::new(1)), &Budget::default()).unwrap();
        let file = OpenFile::Host(Arc::new(file.reopen().unwrap().into()));
        let mut locks = SqliteLocks::default();
        locks.register(1, "db".to_owned(), FileDescription::File { file, read: true, write: true }, permit);
        locks
    }

    // Threat model: SQLite files
    #[tokio::test(start_paused = true)]
    async fn lock_ends_with_its_instance_and_pending_writes() {
        let file = NamedTempFile::new().unwrap();
        let first = instance(&file);
        let second = instance(&file);
        assert_eq!(first.lock("db.lock").await, Ok(true));
        assert_eq!(first.lock("db.lock").await, Err(ErrorCode::Exist));
        assert!(!second.release("db.lock"));
        let pending_write = first.clone();
        drop(first);
        assert_eq!(second.lock("db.lock").await, Err(ErrorCode::Exist));
        drop(pending_write);
        assert_eq!(second.lock("db.lock").await, Ok(true));
    }

    #[tokio::test]
    async fn other_directories_are_not_locks() {
        let locks = instance(&NamedTempFile::new().unwrap());
        assert_eq!(locks.lock("other.lock").await, Ok(false));
        locks.unregister(1);
        assert_eq!(locks.lock("db.lock").await, Ok(false));
    }

    // Threat model: SQLite files
    #[tokio::test(start_paused = true)]
    async fn backup_runs_before_the_next_transaction() {
        let file = NamedTempFile::new().unwrap();
        let guest = instance(&file);
        let backup = DatabaseLock::new(Arc::new(file.reopen().unwrap()), false);
        assert_eq!(guest.lock("db.lock").await, Ok(true));
        assert!(backup.try_lock_gate().unwrap() && !backup.try_lock_data().unwrap());
        assert!(guest.release("db.lock"));
        let mut next = pin!(guest.lock("db.lock"));
        timeout(QUEUE_TIMEOUT * 2, &mut next).await.unwrap_err();
        assert!(backup.try_lock_data().unwrap());
        drop(backup);
        assert_eq!(next.await, Ok(true));
    }

    /// Opens `file` as `descriptor` and locks it, without queuing.
    async fn flock(
        locks: &mut SqliteLocks,
        descriptor: u32,
        file: &NamedTempFile,
        mode: LockMode,
    ) -> Result<()> {
        let permit = OpenPermit::acquire(&Arc::new(Semaphore::new(1)), &Budget::default()).unwrap();
        let file = OpenFile::Host(Arc::new(file.reopen().unwrap().into()));
        locks
            .lock_descriptor(
                descriptor,
                FileDescription::File { file, read: true, write: true },
                mode,
                false,
                permit,
            )
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn descriptor_locks_conflict_with_each_other_and_with_directories() {
        let file = NamedTempFile::new().unwrap();
        let python = instance(&file);
        let mut go = SqliteLocks::default();
        assert_eq!(flock(&mut go, 1, &file, LockMode::Shared).await, Ok(()));
        assert_eq!(flock(&mut go, 2, &file, LockMode::Shared).await, Ok(()));
        assert_eq!(flock(&mut go, 2, &file, LockMode::Exclusive).await, Err(ErrorCode::Exist));
        assert_eq!(python.lock("db.lock").await, Err(ErrorCode::Exist));

        go.unregister(1);
        assert_eq!(python.lock("db.lock").await, Ok(true));
        assert_eq!(flock(&mut go, 2, &file, LockMode::Shared).await, Err(ErrorCode::Exist));
    }

    #[tokio::test(start_paused = true)]
    async fn nonblocking_lock_does_not_wait_for_other_instances() {
        let file = NamedTempFile::new().unwrap();
        let mut first = SqliteLocks::default();
        let mut second = SqliteLocks::default();
        assert_eq!(flock(&mut first, 1, &file, LockMode::Exclusive).await, Ok(()));

        let start = Instant::now();
        assert_eq!(flock(&mut second, 1, &file, LockMode::Exclusive).await, Err(ErrorCode::Exist));
        assert!(start.elapsed() < QUEUE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn descriptor_lock_yields_only_to_backups() {
        let file = NamedTempFile::new().unwrap();
        let mut guest = SqliteLocks::default();
        let backup = DatabaseLock::new(Arc::new(file.reopen().unwrap()), false);
        let other_process = DatabaseLock::new(Arc::new(file.reopen().unwrap()), true);
        assert_eq!(flock(&mut guest, 1, &file, LockMode::Exclusive).await, Ok(()));
        assert!(backup.try_lock_gate().unwrap() && !backup.try_lock_data().unwrap());

        assert_eq!(flock(&mut guest, 1, &file, LockMode::Exclusive).await, Err(ErrorCode::Busy));
        assert!(backup.try_lock_data().unwrap());
        drop(backup);
        assert!(!other_process.try_lock_data().unwrap());
        assert_eq!(flock(&mut guest, 1, &file, LockMode::Exclusive).await, Ok(()));
    }
}
