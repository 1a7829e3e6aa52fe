//! Reads a container's migration files and applies them, within the container's limits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coracle_util::budget::{Reservation, Resource};

use super::migrations::Migration;
use super::{Maintenance, Result, failed};
use crate::Context;
use crate::files::Files;
use crate::sqlite::control::StopOnDrop;
use crate::sqlite::{configured_path, policy, private_file};

/// Maximum duration of the pending migrations, including the backup. They are then rolled back.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of migration files. A container with more fails.
const FILES_MAX: usize = 4096;

/// Applies the pending `*.sql` files in `directory` to a database. Dropping the future rolls them back.
///
/// # Errors
/// If a file cannot be read or applied, or differs from the applied file of that name.
pub async fn migrate(context: &Context, name: &str, directory: &str) -> Result<()> {
    let path = configured_path(context, name).await;
    let container = Arc::clone(&context.container);
    let name = name.to_owned();
    let directory = directory.to_owned();
    let stop = StopOnDrop::new(Arc::clone(&container));
    let maintenance = Maintenance { budget: context.budget().clone(), control: Arc::clone(&stop.0) };
    let job = move || -> Result<()> {
        let file = path.and_then(|path| private_file(&*container, &name, &path));
        let files = container.files().map_err(failed)?;
        let unreadable = |path: &str, error: io::Error| failed(format!("failed to read {path}: {error}"));
        let names = match list(&*files, &directory) {
            // A container with neither migrations nor a volume, such as that of `kubectl debug`, has nothing to do.
            Err(error) if error.kind() == io::ErrorKind::NotFound && file.is_err() => return Ok(()),
            names => names.map_err(|error| unreadable(&directory, error))?,
        };
        let mut migrations = Vec::new();
        let mut memory = container.budget().empty(Resource::Memory);
        for name in names {
            let path = format!("{}/{name}", directory.trim_end_matches('/'));
            let sql = read(&*files, &path, &mut memory).map_err(|error| unreadable(&path, error))?;
            migrations.push(Migration::new(name, sql));
        }
        for migration in maintenance.migrate(&file?, &migrations)? {
            container.log(format!("coracle: applied migration {}\n", migration.name));
        }
        Ok(())
    };
    let finished = tokio::time::timeout(TIMEOUT, context.container.blocking(job)).await;
    finished.map_err(|_| failed(format!("timed out after {TIMEOUT:?}")))?.map_err(failed)?
}

fn list(files: &dyn Files, directory: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for name in files.list(directory)? {
        let name = name?;
        // Other tools keep the script that undoes a migration next to it.
        if name.ends_with(".sql") && !name.ends_with(".down.sql") && !name.starts_with('.') {
            names.push(name);
        }
        if names.len() > FILES_MAX {
            return Err(io::Error::other(format!("the directory has more than {FILES_MAX} migrations")));
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn read(files: &dyn Files, path: &str, memory: &mut Reservation) -> io::Result<String> {
    let file = files.open(path)?;
    let size = file.size()?;
    if size > u64::from(policy::SQL_BYTES_MAX.unsigned_abs()) {
        return Err(io::Error::other(format!("the file is larger than {} MiB", policy::SQL_BYTES_MAX >> 20)));
    }
    memory.grow(size).map_err(io::Error::other)?;
    let mut bytes = vec![0; size as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], filled as u64)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => filled += count,
        }
    }

    let mut sql = coracle_util::text::decode(&bytes)?;
    // SQLite skips a UTF-8 byte order mark, but the checksum of an applied migration covers it.
    if bytes.starts_with("\u{feff}".as_bytes()) {
        sql.insert(0, '\u{feff}');
    }
    Ok(sql)
}
