//! Stores the backups of volumes. Each is the kubelet's `.tar.gz` archive, encrypted like the cluster's archives:
//!
//! `volumes/CLUSTER/NAMESPACE_UID/CLAIM[_GENERATION]/TIME-KIND-SERVER.tar.gz[.age]`
//!
//! The path has the UID of the namespace but not of the claim, so a recreated claim inherits the backups and a
//! recreated namespace does not. Neither does a claim whose application's data was deleted, because that starts a new
//! generation. Each server rotates its scheduled and its manual backups separately.

mod manifest;
#[cfg(test)]
mod tests;

use std::io::{self, Write as _};

use digest_io::IoWrapper;
use flate2::write::GzDecoder;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};

pub use self::manifest::Manifest;
use crate::{Destination, Error, Location, NewArchive};

const DIRECTORY: &str = "volumes";
const EXTENSION: &str = ".tar.gz";
const ENCRYPTED_EXTENSION: &str = ".tar.gz.age";
/// The extension of an empty file whose name records when the claim was found to be deleted.
const DELETED_EXTENSION: &str = ".deleted";
/// How long backups outlive their claim.
const DELETED_RETENTION: SignedDuration = SignedDuration::from_hours(30 * 24);
/// A backup to a directory fails unless it leaves this much free space, plus as much as the backups of its namespace
/// take. One tenant therefore gets less than half of the space.
const RESERVE_BYTES: u64 = 1 << 30;
/// Bytes written between checks of the free space.
const CHECK_BYTES: u64 = 4 << 20;

/// Identifies the backups of a claim. No field may contain `/` or `_`, or start with a dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimId {
    /// Distinguishes clusters that share a destination.
    pub cluster: String,
    /// The name of the namespace.
    pub namespace: String,
    /// The UID of the namespace.
    pub namespace_uid: String,
    /// The name of the claim.
    pub claim: String,
    /// Changes when the data of the claim's application is deleted; `None` until then.
    pub generation: Option<u64>,
}

/// Why a backup is created.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// It is due.
    Scheduled,
    /// A user requested it.
    Manual,
}

/// A stored backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeBackup {
    /// The file name, which is safe to use in URLs.
    pub name: String,
    /// When the backup began.
    pub time: Timestamp,
    /// The size of the file.
    pub bytes: u64,
}

/// Where one server stores backups, and how many.
#[derive(Debug, Clone)]
pub struct VolumeStore {
    destination: Destination,
    server: String,
    retention: usize,
}

/// A backup that is being written. Dropping it discards it.
pub struct NewVolumeBackup<'a> {
    store: &'a VolumeStore,
    id: &'a ClaimId,
    kind: Kind,
    name: String,
    archive: NewArchive,
    /// The backup that this one copies. Without one, the input is a node's archive.
    original: Option<Manifest>,
    /// Checks and hashes a node's archive.
    verifier: GzDecoder<IoWrapper<Sha256>>,
    /// Hashes a copy.
    copied: Sha256,
    /// The size of the namespace's backups, including this one.
    namespace_bytes: u64,
    next_check_bytes: u64,
}

impl ClaimId {
    /// Lists the claims that have a directory in a destination.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub fn all_in(destination: &Location) -> Result<Vec<Self>, Error> {
        let root = destination.join(DIRECTORY);
        let mut all = Vec::new();
        for cluster in root.directories()? {
            for name in root.join(&cluster).directories()? {
                let Some((namespace, uid)) = name.split_once('_') else { continue };
                for directory in root.join(&cluster).join(&name).directories()? {
                    let (claim, generation) = match directory.split_once('_') {
                        Some((claim, generation)) => (claim, Some(generation)),
                        None => (directory.as_str(), None),
                    };
                    let Ok(generation) = generation.map(str::parse::<u64>).transpose() else { continue };
                    all.push(Self {
                        cluster: cluster.clone(),
                        namespace: namespace.to_owned(),
                        namespace_uid: uid.to_owned(),
                        claim: claim.to_owned(),
                        generation,
                    });
                }
            }
        }
        Ok(all)
    }

    /// Lists the claim's backups in a destination, newest first. Those dated in the future come last.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub fn backups_in(&self, destination: &Location) -> Result<Vec<VolumeBackup>, Error> {
        let files = self.directory_in(destination).files()?.into_iter();
        let mut backups: Vec<_> = files
            .filter_map(|file| {
                Some(VolumeBackup { time: time_of(&file.name)?, name: file.name, bytes: file.bytes })
            })
            .filter(|backup| backup.name.ends_with(EXTENSION) || backup.is_encrypted())
            .collect();
        let now = Timestamp::now();
        backups.sort_by_key(|backup| std::cmp::Reverse((backup.time <= now, backup.time)));
        Ok(backups)
    }

    /// The directory of the claim's backups in a destination.
    #[must_use]
    pub fn directory_in(&self, destination: &Location) -> Location {
        let namespace = self.namespace_in(destination);
        match self.generation {
            Some(generation) => namespace.join(&format!("{}_{generation}", self.claim)),
            None => namespace.join(&self.claim),
        }
    }

    fn namespace_in(&self, destination: &Location) -> Location {
        destination
            .join(DIRECTORY)
            .join(&self.cluster)
            .join(&format!("{}_{}", self.namespace, self.namespace_uid))
    }
}

impl VolumeBackup {
    /// Whether reading it requires an age identity.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.name.ends_with(ENCRYPTED_EXTENSION)
    }
}

impl VolumeStore {
    /// `retention` is the number of backups for each claim and [`Kind`].
    #[must_use]
    pub fn new(destination: Destination, server: &str, retention: usize) -> Self {
        let server = server
            .replace(|character: char| !character.is_ascii_alphanumeric() && !".-".contains(character), "_");
        Self { destination, server, retention }
    }

    /// The directory or bucket.
    #[must_use]
    pub fn location(&self) -> &Location {
        self.destination.location()
    }

    /// Lists this server's backups of one kind, newest first.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub fn series(&self, id: &ClaimId, kind: Kind) -> Result<Vec<VolumeBackup>, Error> {
        let mut backups = id.backups_in(self.location())?;
        backups.retain(|backup| backup.name == self.name(backup.time, kind, backup.is_encrypted()));
        Ok(backups)
    }

    /// Starts storing a backup that began at `time`. Its input is the file that `original` describes, for which
    /// [`Self::can_copy`] must hold, or else a node's `.tar.gz` archive.
    ///
    /// # Errors
    /// If the destination cannot be written.
    pub fn create<'a>(
        &'a self,
        id: &'a ClaimId,
        kind: Kind,
        time: Timestamp,
        original: Option<Manifest>,
    ) -> Result<NewVolumeBackup<'a>, Error> {
        // Lowering the retention must free a full disk.
        self.rotate(id, kind)?;
        let name = self.name(time, kind, self.destination.is_encrypted());
        let location = id.directory_in(self.location()).join(&name);
        let destination =
            if original.is_some() { Destination::verbatim(location) } else { self.destination.at(location) };
        let archive = destination.create(0)?;
        let namespace = id.namespace_in(self.location());
        let mut namespace_bytes = 0;
        if matches!(namespace, Location::Local(_)) {
            for claim in namespace.directories()? {
                namespace_bytes += namespace.join(&claim).files()?.iter().map(|file| file.bytes).sum::<u64>();
            }
        }
        let verifier = GzDecoder::new(IoWrapper(Sha256::new()));
        Ok(NewVolumeBackup {
            store: self,
            id,
            kind,
            name,
            archive,
            original,
            verifier,
            copied: Sha256::new(),
            namespace_bytes,
            next_check_bytes: 0,
        })
    }

    /// Records whether a claim exists, and deletes the backups of all servers once it has been missing long enough.
    ///
    /// # Errors
    /// If the destination cannot be written.
    pub fn expire(&self, id: &ClaimId, exists: bool, now: Timestamp) -> Result<(), Error> {
        let directory = id.directory_in(self.location());
        let files = directory.files()?;
        let mut markers = files.iter().filter(|file| file.name.ends_with(DELETED_EXTENSION));
        if exists {
            return markers.try_for_each(|file| directory.join(&file.name).remove());
        }
        if markers.next().is_none() {
            let marker = directory.join(&format!("{}-claim{DELETED_EXTENSION}", format_time(now)));
            return self.destination.at(marker).create(0)?.commit();
        }
        let mut times = files.iter().filter_map(|file| time_of(&file.name));
        if times.all(|time| now.duration_since(time) > DELETED_RETENTION) {
            files.iter().try_for_each(|file| directory.join(&file.name).remove())?;
            if let Location::Local(path) = &directory {
                // The namespace's directory remains while it has other claims.
                let _ = path.ancestors().take(2).try_for_each(std::fs::remove_dir);
            }
        }
        Ok(())
    }

    /// Deletes the backups beyond the retention. Returns the series as it was.
    fn rotate(&self, id: &ClaimId, kind: Kind) -> Result<Vec<VolumeBackup>, Error> {
        let directory = id.directory_in(self.location());
        let series = self.series(id, kind)?;
        series.iter().skip(self.retention).try_for_each(|backup| directory.join(&backup.name).remove())?;
        Ok(series)
    }

    fn name(&self, time: Timestamp, kind: Kind, is_encrypted: bool) -> String {
        let kind = match kind {
            Kind::Scheduled => "scheduled",
            Kind::Manual => "manual",
        };
        let extension = if is_encrypted { ENCRYPTED_EXTENSION } else { EXTENSION };
        format!("{}-{kind}-{}{extension}", format_time(time), self.server)
    }
}

impl NewVolumeBackup<'_> {
    /// Adds the next part of the input.
    ///
    /// # Errors
    /// If the archive is corrupt, the namespace has used up its share of the disk, or the write fails.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.namespace_bytes += bytes.len() as u64;
        if self.namespace_bytes >= self.next_check_bytes {
            let directory = self.id.directory_in(self.store.location());
            directory.check_free_space(RESERVE_BYTES + self.namespace_bytes)?;
            self.next_check_bytes = self.namespace_bytes + CHECK_BYTES;
        }
        if self.original.is_some() {
            self.copied.update(bytes);
        } else {
            self.verifier.write_all(bytes).map_err(|error| Error::Corrupt(error.to_string()))?;
        }
        self.archive.write_all(bytes).map_err(Error::io("write", &self.name))
    }

    /// Makes the backup durable, and only then deletes the one that it replaces.
    ///
    /// # Errors
    /// If the archive is truncated or corrupt, or a write fails.
    pub fn commit(self) -> Result<VolumeBackup, Error> {
        let Self { store, id, kind, name, archive, original, verifier, copied, .. } = self;
        let (content_digest, file_digest) = match original {
            Some(original) => {
                if hex::encode(copied.finalize()) != original.file_digest {
                    return Err(Error::Corrupt(format!("{} does not match its digest", original.name)));
                }
                (original.content_digest, Some(original.file_digest))
            }
            None => {
                let content = verifier.finish().map_err(|error| Error::Corrupt(error.to_string()))?;
                (hex::encode(content.0.finalize()), None)
            }
        };
        archive.commit()?;
        if let Err(error) = store.save_manifest(id, &name, content_digest, file_digest) {
            tracing::warn!(name, %error, "failed to save the manifest of a volume backup");
        }

        let stored = store.rotate(id, kind)?.into_iter().find(|backup| backup.name == name);
        stored.ok_or(io::ErrorKind::NotFound).map_err(Error::io("find", name))
    }
}

fn format_time(time: Timestamp) -> String {
    time.strftime("%Y%m%dT%H%M%S%.3fZ").to_string()
}

fn time_of(name: &str) -> Option<Timestamp> {
    Offset::UTC.to_timestamp(name.split_once("Z-")?.0.parse::<DateTime>().ok()?).ok()
}
