//! Replaces the lock directories of a SQLite that is embedded in a guest with locks owned by the instance.
//!
//! WASI has no file locks, so SQLite locks `NAME` by creating the directory `NAME.lock`, which would outlive a killed
//! instance. SQLite opens its files with `O_NOFOLLOW`. While an instance has `NAME` open that way, creating and
//! removing `NAME.lock` takes and releases a lock instead, and no directory appears.
//!
//! Instances of one process queue for a database in order. A [`DatabaseLock`] excludes other processes and backups.
//! Other guests still create the directory, so the directory and the lock exclude each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_file_broker::DatabaseLock;
use coracle_util::budget::Resource;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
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

type Queue = tokio::sync::Mutex<()>;

/// The queue of each locked database.
static QUEUES: Mutex<BTreeMap<FileId, Weak<Queue>>> = Mutex::new(BTreeMap::new());

/// One instance's locks, which are released with the last clone. Allocates nothing until a file is registered.
#[derive(Clone, Default)]
pub(crate) struct SqliteLocks(Option<Arc<Mutex<State>>>);

/// Each entry holds a permit, so the limit on open files bounds both collections.
#[derive(Default)]
struct State {
    /// With their descriptors and paths, oldest first.
    open: Vec<(u32, String, Database)>,
    /// By the path of the database.
    held: BTreeMap<String, Lock>,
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
    _host: Option<DatabaseLock>,
    _turn: OwnedMutexGuard<()>,
    _permit: OpenPermit,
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

    /// Does not release the file's lock, which may belong to another connection.
    pub(crate) fn unregister(&self, descriptor: u32) {
        if let Some(state) = &self.0 {
            state.lock().open.retain(|(open, ..)| *open != descriptor);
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
        let queue = queue(self.file.identity()?);
        let give_up = Instant::now() + BACKUP_TIMEOUT;
        while Instant::now() < give_up {
            let Ok(turn) = timeout(QUEUE_TIMEOUT, Arc::clone(&queue).lock_owned()).await else { break };
            let OpenFile::Host(file) = &self.file else {
                return Ok(Lock { _host: None, _turn: turn, _permit: self.permit });
            };
            let host = DatabaseLock::new(Arc::clone(file), self.is_writable);
            if host.try_lock_gate()? {
                if !host.try_lock_data()? {
                    break;
                }
                host.unlock_gate()?;
                return Ok(Lock { _host: Some(host), _turn: turn, _permit: self.permit });
            }
            // The other instances must also wait here, where their busy timeouts do not run.
            drop((host, turn));
            sleep(BACKUP_POLL_INTERVAL).await;
        }
        Err(ErrorCode::Exist)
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
        let file = OpenFile::Host(Arc::new(file.reopen().unwrap()));
        let mut locks = SqliteLocks::default();
        locks.register(1, "db".to_owned(), FileDescription::File { file, read: true, write: true }, permit);
        locks
    }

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
}
