//! Describes a server's latest backup of a claim, so that it can be copied instead of read from the node again.
//!
//! The manifest is `latest-SERVER.json`, alongside the backups. It is only a cache: without it, or if the file that it
//! describes is missing or corrupt, the next backup comes from the node.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};

use digest_io::IoWrapper;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{ClaimId, VolumeStore, time_of};
use crate::{Destination, Error, Location};

/// A larger manifest is ignored. A post-quantum public key takes 2 kB.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// A backup, with what a server must know to copy it without decrypting it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The backup's file name.
    pub name: String,
    /// The SHA-256 digest of the uncompressed archive, as the kubelet reports it.
    pub content_digest: String,
    /// The SHA-256 digest of the stored file.
    pub(super) file_digest: String,
    /// The public keys that the file is encrypted to.
    pub(super) recipients: BTreeSet<String>,
}

impl Manifest {
    /// When the backup began; `None` if its name is invalid.
    #[must_use]
    pub fn time(&self) -> Option<Timestamp> {
        if self.name.contains('/') { None } else { time_of(&self.name) }
    }
}

impl VolumeStore {
    /// Describes this server's latest backup of a claim; `None` without a valid manifest.
    ///
    /// # Errors
    /// If the destination cannot be read.
    pub fn manifest(&self, id: &ClaimId) -> Result<Option<Manifest>, Error> {
        let directory = id.directory_in(self.location());
        let name = self.manifest_name();
        if !directory.files()?.iter().any(|file| file.name == name) {
            return Ok(None);
        }

        let (file, _) = directory.join(&name).open()?;
        let mut json = Vec::new();
        file.take(MANIFEST_BYTES_MAX).read_to_end(&mut json).map_err(Error::io("read", &name))?;
        let manifest: Option<Manifest> = serde_json::from_slice(&json).ok();
        Ok(manifest.filter(|manifest| manifest.time().is_some()))
    }

    /// Whether a backup is encrypted as this server would encrypt it.
    #[must_use]
    pub fn can_copy(&self, manifest: &Manifest) -> bool {
        manifest.recipients == self.destination.public_keys()
    }

    /// Describes a backup that has just been committed. Reads it again unless `file_digest` is known.
    pub(super) fn save_manifest(
        &self,
        id: &ClaimId,
        name: &str,
        content_digest: String,
        file_digest: Option<String>,
    ) -> Result<(), Error> {
        let directory = id.directory_in(self.location());
        let file_digest = match file_digest {
            Some(digest) => digest,
            None => digest_of(&directory.join(name))?,
        };
        let recipients = self.destination.public_keys();
        let manifest = Manifest { name: name.to_owned(), content_digest, file_digest, recipients };

        let location = directory.join(&self.manifest_name());
        let json = serde_json::to_vec(&manifest).map_err(Error::io("encode", &location))?;
        let mut file = Destination::verbatim(location.clone()).create(0)?;
        file.write_all(&json).map_err(Error::io("write", &location))?;
        file.commit()
    }

    fn manifest_name(&self) -> String {
        format!("latest-{}.json", self.server)
    }
}

fn digest_of(location: &Location) -> Result<String, Error> {
    let (mut file, _) = location.open()?;
    let mut hasher = IoWrapper(Sha256::new());
    io::copy(&mut file, &mut hasher).map_err(Error::io("read", location))?;
    Ok(hex::encode(hasher.0.finalize()))
}
