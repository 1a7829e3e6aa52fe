//! Backup archives. One archive holds everything that is needed to rebuild a cluster's control plane.
//!
//! - [`Contents`] collects a server's data and writes it as an archive.
//! - [`Destination`] and [`Location`] store archives in a directory or an S3 bucket, encrypted to [`Recipient`]s.
//! - [`Archive`] verifies or restores one.
//! - [`schedule`] names scheduled backups and decides which ones to delete.
//! - [`volumes`] stores the backups of volumes in the same destinations.
//!
//! Archives are streamed, so memory use does not depend on their size. All I/O blocks: call it from
//! `spawn_blocking`, inside a Tokio runtime.
//!
//! # Format
//!
//! A ustar archive, optionally encrypted with [age](https://age-encryption.org/v1). Its entries are, in order:
//!
//! | Entry | Contents |
//! |---|---|
//! | `backup.json` | The [`Header`] |
//! | `pki/`, `external-keys/`, `certs.d/`, `policy.json`, `release.pub` | The data directory's files, where present |
//! | `store.snapshot` | A store snapshot; absent with an external etcd |
//! | `registry/blobs/sha256/` | The blobs of the cluster registry |
//! | `missing-blobs` | Digests of blobs that the server lacked, one per line; absent if there are none |
//! | `checksum` | The hexadecimal SHA-256 of all preceding bytes, including this entry's header |

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod archive;
mod contents;
mod encryption;
mod error;
mod format;
mod location;
mod restore;
mod s3;
pub mod schedule;
#[cfg(test)]
mod tests;
pub mod volumes;

pub use archive::{Archive, Summary};
pub use contents::{Contents, EXTERNAL_KEYS_DIR, KeyFiles, link_external_key};
pub use encryption::{Identities, Recipient};
pub use error::Error;
pub use format::Header;
pub use location::{Destination, Location, NewArchive, StoredArchive};
pub use restore::{
    RestoreOptions, Restored, RestoredToken, check_not_restoring, finish_restore, unfinished_restore,
};
pub use s3::S3Path;
