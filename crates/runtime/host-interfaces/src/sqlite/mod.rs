//! SQLite databases on volumes.
//!
//! SQLite runs a guest's SQL outside the sandbox, so it is confined here: `policy` restricts what SQL can do,
//! `heap` bounds memory and time, `quota` bounds disk space, and the file is one that no guest can access ([`Container::private_file`]).
//!
//! [`Container::private_file`]: crate::Container::private_file

#[cfg(target_os = "linux")]
mod brokered;
mod control;
mod database;
mod descriptors;
mod functions;
mod heap;
pub mod maintenance;
mod policy;
mod private_database;
mod quota;
#[cfg(test)]
mod tests;
mod v2;
mod v3;
mod vfs;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coracle_hint::Message;
use coracle_util::budget::{Exhausted, Resource};
use rusqlite::types::Value;
use serde::Deserialize;
use tokio::time::Instant;
use wasmtime::component::Linker;

use self::control::StopOnDrop;
use self::database::{Counters, Database};
pub(crate) use self::private_database::PrivateDatabase;
use crate::config::{self, RuntimeConfig};
use crate::files::PrivateFile;
use crate::rows::{ITEM_BYTES, ResultMemory, ResultTooLarge, Rows};
use crate::trace::TracedCall;
use crate::{CapabilitiesView, Container, Context, Grants};

/// The directory of the databases that are not configured, and the maximum length of their names.
const DEFAULT_DIRECTORY: &str = "/data";
const NAME_BYTES_MAX: usize = 63;
/// Maximum duration of a statement, not counting waits for maintenance. It is then interrupted.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a statement waits for another connection's lock, as in Spin. It then fails.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to get a lock. Waiting in SQLite instead could occupy all the pod's threads, and
/// leave none for the lock's holder to commit.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The open files of a connection: the directory, the database and the journal.
const CONNECTION_FILES: u64 = 3;

/// A `[sqlite_database.NAME]` table.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum DatabaseConfig {
    Spin(FileConfig),
    /// Recognized so that only opening it fails.
    Libsql {},
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileConfig {
    path: Option<String>,
}

/// A database operation failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("no such database")]
    NoSuchDatabase,
    #[error("access denied")]
    AccessDenied,
    #[error("database or disk is full")]
    Full,
    /// The statement had no effect and can be retried.
    #[error("database is locked")]
    Locked,
    /// The file is not an intact database.
    #[error("{0}")]
    Corrupt(String),
    #[error("{0}")]
    Other(String),
}

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    v2::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        v3::add_to_linker(linker)?;
    }
    Ok(())
}

/// A guest's connection. Dropping the last clone rolls back an open transaction.
#[derive(Clone)]
pub struct Connection(Arc<Shared>);

struct Shared {
    context: Arc<Context>,
    /// `None` only during drop.
    database: Arc<tokio::sync::Mutex<Option<Database>>>,
    counters: parking_lot::Mutex<Counters>,
}

impl Connection {
    async fn open(context: Arc<Context>, grants: &Grants, name: &str) -> Result<Self, Error> {
        if !grants.allows_database(name) {
            return Err(Error::AccessDenied);
        }
        let path = configured_path(&context, name).await?;
        let name = name.to_owned();
        let container = Arc::clone(&context.container);
        Self::open_file(context, Box::new(move || private_file(&*container, &name, &path))).await
    }

    /// Opens or creates the file that `locate` returns. That function may block.
    async fn open_file(
        context: Arc<Context>,
        locate: Box<dyn FnOnce() -> Result<PrivateFile, Error> + Send>,
    ) -> Result<Self, Error> {
        let files = context.budget().reserve(Resource::Descriptors, CONNECTION_FILES)?;
        let open = move || Database::open(locate()?, files);
        let database = context.container.blocking(open).await??;
        let database = Arc::new(tokio::sync::Mutex::new(Some(database)));
        Ok(Self(Arc::new(Shared { context, database, counters: parking_lot::Mutex::default() })))
    }

    /// Runs one statement. Dropping the future interrupts it.
    async fn execute(&self, sql: String, parameters: Vec<Value>) -> Result<Rows<String, Value>, Error> {
        let bytes = parameters.iter().map(|value| ITEM_BYTES + database::content_bytes(value.into()));
        let memory = self.0.context.reserve(sql.len() + bytes.sum::<usize>())?;
        let request = Arc::new((sql, parameters, memory));
        let call = TracedCall::start(&self.0.context, "sqlite", "execute", None);
        let stop = StopOnDrop::new(Arc::clone(&self.0.context.container));
        let attempts = async {
            let mut database = Arc::clone(&self.0.database).lock_owned().await;
            let mut start = Instant::now();
            loop {
                let request = Arc::clone(&request);
                let control = Arc::clone(&stop.0);
                let memory = ResultMemory::new(self.0.context.budget());
                let attempt = move || {
                    let result = match database.as_mut() {
                        Some(open) => open.execute(&request.0, &request.1, memory, control),
                        None => Err(Error::Other("the connection is closed".to_owned())),
                    };
                    (database, result)
                };
                let running = self.0.context.container.blocking(attempt);
                let Ok(finished) = tokio::time::timeout_at(start + STATEMENT_TIMEOUT, running).await else {
                    return Err(Error::Other(format!("the statement timed out after {STATEMENT_TIMEOUT:?}")));
                };
                let (returned, result) = finished?;
                database = returned;
                *self.0.counters.lock() = database.as_ref().map(Database::counters).unwrap_or_default();
                // Maintenance has its own time limits, and delays a statement instead of failing it.
                if database.as_ref().is_some_and(|open| open.files.is_under_maintenance()) {
                    start = Instant::now();
                }
                if !matches!(result, Err(Error::Locked)) || start.elapsed() >= LOCK_TIMEOUT {
                    return result;
                }
                tokio::time::sleep(LOCK_RETRY_DELAY).await;
            }
        };
        call.end(attempts.await)
    }

    fn counters(&self) -> Counters {
        *self.0.counters.lock()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // A statement that is still running closes the database on its own thread.
        let Some(database) = self.database.try_lock().ok().and_then(|mut database| database.take()) else {
            return;
        };
        // A rollback writes to the disk, which must not block a guest thread.
        if let (true, Ok(runtime)) = (database.is_in_transaction(), tokio::runtime::Handle::try_current()) {
            let container = Arc::clone(&self.context.container);
            drop(runtime.spawn(async move { container.blocking(move || drop(database)).await }));
        }
    }
}

/// Returns the file of the database at `path` in the container. Blocking.
fn private_file(container: &dyn Container, name: &str, path: &str) -> Result<PrivateFile, Error> {
    let mut file = container.private_file(path).map_err(|error| {
        let hint = format!(
            "mount a PersistentVolumeClaim at the directory of that path, or \
             set `path` in [sqlite_database.{name}] in {}",
            config::PATH
        );
        let message = Message::new(format!("failed to open database {name:?} at {path}: {error}"));
        Error::Other(message.hint(hint).to_string())
    })?;
    file.path.as_mut_os_string().push(database::SUFFIX);
    Ok(file)
}

/// Returns the path of a database in the container.
async fn configured_path(context: &Context, name: &str) -> Result<String, Error> {
    let config = context.config().await.map_err(|error| Error::Other(error.to_string()))?;
    path_in(config, name)
}

fn path_in(config: &RuntimeConfig, name: &str) -> Result<String, Error> {
    let is_file_name = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let entry = config::entry(config.sqlite_database.get(name));
    let problem = match entry.map_err(|error| Error::Other(error.to_string()))? {
        None if is_file_name => return Ok(format!("{DEFAULT_DIRECTORY}/{name}.db")),
        None => return Err(Error::NoSuchDatabase),
        Some(DatabaseConfig::Spin(FileConfig { path: Some(path) })) => return Ok(path),
        Some(DatabaseConfig::Spin(_)) => "in-memory databases are not supported",
        Some(DatabaseConfig::Libsql {}) => "libSQL is not supported",
    };
    let message = Message::new(format!("failed to open database {name:?}: {problem}"));
    Err(Error::Other(message.hint("set `type = \"spin\"` and a `path` on a volume").to_string()))
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(rusqlite::ErrorCode::DiskFull) => Self::Full,
            Some(rusqlite::ErrorCode::DatabaseBusy) => Self::Locked,
            Some(rusqlite::ErrorCode::DatabaseCorrupt | rusqlite::ErrorCode::NotADatabase) => {
                Self::Corrupt(error.to_string())
            }
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::StorageFull { Self::Full } else { Self::Other(error.to_string()) }
    }
}

impl From<Exhausted> for Error {
    fn from(error: Exhausted) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<ResultTooLarge> for Error {
    fn from(error: ResultTooLarge) -> Self {
        Self::Other(error.to_string())
    }
}
