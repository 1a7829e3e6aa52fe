//! Gives a migration access to a database on a volume, with the restrictions and limits of a guest's SQL.
//!
//! Each statement has its own connection, so that none outlives the removal of the file.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use coracle_local_migration::format2::outbox::{Database, Rows};
use coracle_util::corruption::is_bad_block;
use futures::future::BoxFuture;
use rusqlite::types::Value;
use rustix::io::Errno;

use super::{Connection, Error, database, descriptors};
use crate::files::PrivateFile;
use crate::{Container, Context};

/// The database that stands for a path in a container.
#[derive(Clone)]
pub(crate) struct PrivateDatabase {
    pub(crate) container: Arc<dyn Container>,
    pub(crate) path: String,
}

impl Database for PrivateDatabase {
    fn exists(&self) -> BoxFuture<'_, io::Result<bool>> {
        let this = self.clone();
        let inspect = move || -> io::Result<bool> {
            let file = this.locate()?;
            match descriptors::metadata(&file.path, &file.directory) {
                Ok(metadata) => Ok(metadata.is_file()),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
                Err(error) if is_bad_block(&error) => Err(io::Error::new(ErrorKind::InvalidData, error)),
                Err(error) => Err(error),
            }
        };
        Box::pin(async move { self.container.blocking(inspect).await? })
    }

    fn execute(&self, sql: &'static str, parameters: Vec<Value>) -> BoxFuture<'_, io::Result<Rows>> {
        let this = self.clone();
        Box::pin(async move {
            let context = Context::new(Arc::clone(&self.container));
            let locate = Box::new(move || this.locate().map_err(Error::from));
            let connection = Connection::open_file(context, locate).await.map_err(to_io_error)?;
            let result = connection.execute(sql.to_owned(), parameters).await.map_err(to_io_error)?;
            Ok(result.rows)
        })
    }

    fn remove(&self) -> BoxFuture<'_, io::Result<()>> {
        let this = self.clone();
        let remove = move || -> io::Result<()> {
            let file = this.locate()?;
            for suffix in ["-journal", ""] {
                let mut name = file.path.file_name().ok_or(ErrorKind::InvalidFilename)?.to_owned();
                name.push(suffix);
                match file.quota.remove_file(&file.directory, &name) {
                    Ok(()) | Err(Errno::NOENT) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(())
        };
        Box::pin(async move { self.container.blocking(remove).await? })
    }

    fn log(&self, line: String) {
        self.container.log(line);
    }
}

impl PrivateDatabase {
    /// Blocking.
    fn locate(&self) -> io::Result<PrivateFile> {
        let mut file = self.container.private_file(&self.path)?;
        file.path.as_mut_os_string().push(database::SUFFIX);
        Ok(file)
    }
}

fn to_io_error(error: Error) -> io::Error {
    let kind = match error {
        Error::Full => ErrorKind::StorageFull,
        Error::Corrupt(_) => ErrorKind::InvalidData,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, error)
}
