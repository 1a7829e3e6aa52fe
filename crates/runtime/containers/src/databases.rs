//! Backups and commands for the SQLite databases of a volume. They need no pod, and run where the namespace's guests do.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use coracle_cri::DATABASE_DIRECTORY;
use coracle_file_broker::{self as broker, Location, Open};
use coracle_file_quota::{Quota, VolumeLimit, VolumeQuota};
use coracle_host_interfaces::files::PrivateFile;
use coracle_host_interfaces::maintenance::{self, Maintenance, MaintenanceError};
use coracle_util::budget::Resource;
use coracle_wasi::account::{NodeAccount, PodAccount};
use coracle_wasi::files::{is_private, path_of_open};
use futures::future::BoxFuture;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// Maximum memory of a job, in bytes. A job that needs more fails.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// Maximum duration of SQL, as for a guest's statement. It is then rolled back.
const SQL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum duration of a backup or a revert. Clients wait 120 seconds for the next part of an archive.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(100);

type Result<T> = std::result::Result<T, MaintenanceError>;

/// An operation on one database.
#[derive(Serialize, Deserialize)]
pub struct DatabaseJob {
    /// The namespace whose worker and budget the job uses.
    pub namespace: String,
    /// The canonical host path.
    pub volume: PathBuf,
    /// The canonical host path of the file with the volume's capacity.
    pub capacity_file: PathBuf,
    /// What to do in the volume.
    pub operation: Operation,
}

/// What a [`DatabaseJob`] does.
#[derive(Serialize, Deserialize)]
pub enum Operation {
    /// Copies the file at a path in the volume to a canonical host path.
    Backup {
        /// The database, relative to the volume.
        path: PathBuf,
        /// The copy.
        destination: PathBuf,
    },
    /// Runs a request of the applications API, with the runtime configuration file of the image unless it has its own.
    Command {
        /// The request.
        json: String,
        /// The content of the image's file; empty if it has none.
        image_config: Vec<u8>,
    },
}

/// A request of the applications API.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Command {
    database: String,
    /// The content of a mounted runtime configuration file.
    config: Option<String>,
    /// Each mount path of the container, with its `subPath` if it belongs to this volume.
    mounts: Vec<(PathBuf, Option<PathBuf>)>,
    action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    Execute { sql: String, parameters: Vec<serde_json::Value> },
    CheckRevert,
    Revert,
}

/// Interrupts an operation when its caller stops waiting.
struct StopOnDrop(Maintenance);

impl DatabaseJob {
    /// A job counts as a pod of its namespace.
    pub fn account(&self, node: &NodeAccount) -> PodAccount {
        let account = PodAccount::unlimited(&self.namespace, node);
        account.budget().set_limit(Resource::Memory, Some(MEMORY_BYTES_MAX));
        account
    }

    /// Runs the job in this process. After `canceled` completes, it returns as soon as it has closed its files.
    pub fn run<'a>(
        self,
        node: &'a NodeAccount,
        canceled: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(self.run_inner(node, canceled))
    }

    async fn run_inner(self, node: &NodeAccount, canceled: BoxFuture<'_, ()>) -> Result<String> {
        let account = self.account(node);
        let maintenance = Maintenance::new(account.budget().clone());
        let stop = StopOnDrop(maintenance.clone());
        let Self { namespace, volume, capacity_file, operation } = self;
        let limit = VolumeLimit {
            root: volume.clone(),
            capacity_file: Some(capacity_file),
            ..VolumeLimit::default()
        };
        let quota = VolumeQuota::shared(limit, &Quota::of_namespace(&namespace));
        let (limit, mut task) = match operation {
            Operation::Backup { path, destination } => {
                let copy = move || -> Result<String> {
                    let copy = locate(&destination, VolumeQuota::default())?;
                    maintenance.back_up(&locate(&volume.join(path), quota)?, &copy)?;
                    Ok(String::new())
                };
                (COPY_TIMEOUT, tokio::task::spawn_blocking(copy))
            }
            Operation::Command { json, image_config } => {
                let command: Command = serde_json::from_str(&json)
                    .map_err(|error| failed(format!("invalid request: {error}")))?;
                let limit = if matches!(command.action, Action::Revert) { COPY_TIMEOUT } else { SQL_TIMEOUT };
                (
                    limit,
                    tokio::task::spawn_blocking(move || {
                        command.run(&maintenance, &volume, quota, &image_config)
                    }),
                )
            }
        };
        tokio::select! {
            result = &mut task => return result.map_err(failed)?,
            _ = tokio::time::timeout(limit, canceled) => drop(stop),
        }
        // A job that is already committing cannot be interrupted, so it may still succeed.
        task.await.map_err(failed)?.map_err(|error| failed(format!("timed out after {limit:?}: {error}")))
    }
}

impl Command {
    fn run(
        self,
        maintenance: &Maintenance,
        volume: &Path,
        quota: VolumeQuota,
        image_config: &[u8],
    ) -> Result<String> {
        let config = self.config.as_ref().map_or(image_config, String::as_bytes);
        let path = maintenance::database_path(config, &self.database)?;
        let relative = path_in_volume(&self.mounts, Path::new(&path)).ok_or_else(|| {
            failed(format!("database {:?} at {path} is not on the application's volume", self.database))
        })?;
        let private = private_path(&volume.join(relative), &quota).map_err(|error| {
            failed(format!("failed to open database {:?} at {path}: {error}", self.database))
        })?;
        let file = locate(&private, quota)?;
        match self.action {
            Action::Execute { sql, parameters } => maintenance.execute(&file, &sql, parameters),
            Action::CheckRevert => maintenance.check_revert(&file).map(|()| "{}".to_owned()),
            Action::Revert => maintenance.revert(&file).map(|()| "{}".to_owned()),
        }
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Converts a path in the container to one that is relative to the volume and stays inside it.
fn path_in_volume(mounts: &[(PathBuf, Option<PathBuf>)], path: &Path) -> Option<PathBuf> {
    let containing = mounts.iter().filter(|(target, _)| path.starts_with(target));
    let (target, sub_path) = containing.max_by_key(|(target, _)| target.components().count())?;
    let rest = path.strip_prefix(target).ok().filter(|rest| rest.file_name().is_some())?;
    let relative = sub_path.as_ref()?.join(rest);
    let is_inside =
        relative.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    (is_inside && !is_private(&relative)).then_some(relative)
}

/// Returns the private file that stands for a host path, and creates its directory, as a guest's connection does.
fn private_path(path: &Path, quota: &VolumeQuota) -> std::io::Result<PathBuf> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let directory = broker::open(Location::Canonical(parent), Open::List)?;
    match broker::open(Location::entry(&directory, name), Open::Inspect) {
        Ok(_) => return Err(std::io::Error::other("the path is an ordinary file or directory")),
        Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    // On a full volume, creating fails even if the directory exists.
    if broker::open(Location::entry(&directory, DATABASE_DIRECTORY), Open::Inspect).is_err() {
        match quota.create_directory(&directory, DATABASE_DIRECTORY, 0o700) {
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
            Ok(()) => directory.sync_all()?,
        }
    }
    let mut name = name.to_owned();
    name.push(maintenance::SUFFIX);
    Ok(parent.join(DATABASE_DIRECTORY).join(name))
}

/// Opens the directory of a file, without following any symlink.
fn locate(path: &Path, quota: VolumeQuota) -> Result<PrivateFile> {
    let (parent, name) =
        path.parent().zip(path.file_name()).ok_or_else(|| failed("invalid database path"))?;
    let directory = broker::open(Location::Canonical(parent), Open::List)
        .map_err(|error| failed(format!("failed to open the database directory: {error}")))?;
    Ok(PrivateFile { path: path_of_open(&directory).map_err(failed)?.join(name), directory, quota })
}

fn failed(message: impl ToString) -> MaintenanceError {
    MaintenanceError::Failed(message.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: SQL sandbox
    #[test]
    fn commands_stay_inside_their_volume() {
        let mounts = [("/data", Some("")), ("/data/other", None), ("/part", Some("a")), ("/root", Some("/"))]
            .map(|(target, sub_path)| (PathBuf::from(target), sub_path.map(PathBuf::from)));
        for (path, expected) in [
            ("/data/default.db", Some("default.db")),
            ("/part/b/x.db", Some("a/b/x.db")),
            ("/data", None),
            ("/data/../x.db", None),
            ("/data/other/x.db", None),
            ("/data/.coracle-db/x.db", None),
            ("/root/x.db", None),
        ] {
            assert_eq!(path_in_volume(&mounts, Path::new(path)), expected.map(PathBuf::from), "{path}");
        }
    }
}
