//! Migrates a machine's own files to the current format. See `docs/contributing/decisions/0013-versioned-disk-formats.md`.
//!
//! A directory of the previous format is pending until [`commit`]. Until then, [`open`] adds what this version needs,
//! and leaves everything readable by the previous one.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod format2;

use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_util::datadir::{self, DataDir, FORMAT};

/// The path at which servers report the format of the cluster's data.
pub const FORMAT_PATH: &str = "/coracle/v1/format";

/// Opens and locks a data directory, and makes a pending one usable.
///
/// # Errors
/// If the directory is rejected, or its files cannot be converted.
pub fn open(path: &Path) -> Result<DataDir> {
    let dir = DataDir::open(path)?;
    if is_pending(dir.path())? {
        format2::prepare(dir.path()).with_context(|| format!("failed to migrate {}", path.display()))?;
    }
    Ok(dir)
}

/// Whether the previous version can still open the directory.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_pending(dir: &Path) -> Result<bool> {
    let format =
        datadir::format(dir).with_context(|| format!("failed to read the format of {}", dir.display()))?;
    Ok(format < FORMAT)
}

/// Gives an open directory the current format, which earlier versions reject.
///
/// # Errors
/// If the directory cannot be written.
pub fn commit(dir: &Path) -> Result<()> {
    if is_pending(dir)? {
        datadir::set_format(dir, FORMAT).with_context(|| format!("failed to migrate {}", dir.display()))?;
        tracing::warn!("migrated the data directory to format {FORMAT}, which earlier versions cannot read");
        if let Err(error) = format2::clean_up(dir) {
            tracing::warn!(error = format!("{error:#}"), "failed to remove files of the previous format");
        }
    }
    Ok(())
}
