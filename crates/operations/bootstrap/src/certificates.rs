//! Finds the certificates in a data directory.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_pki::tls::validity;
use k8s_openapi::jiff::Timestamp;

/// A certificate's path and validity period.
pub struct Certificate {
    /// The PEM file.
    pub path: PathBuf,
    /// When the certificate becomes valid.
    pub not_before: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

/// Reads all certificates in a data directory.
pub fn certificates(dir: &Path) -> Result<Vec<Certificate>> {
    let mut found = Vec::new();
    for pki_dir in pki_dirs(dir)? {
        for entry in
            std::fs::read_dir(&pki_dir).with_context(|| format!("failed to read {}", pki_dir.display()))?
        {
            let path = entry?.path();
            if path.extension().is_none_or(|end| end != "crt") {
                continue;
            }
            let text = std::fs::read_to_string(&path)
                .with_context(|| format!("failed to read {}", path.display()))?;
            let (not_before, not_after) = validity(&text).with_context(|| path.display().to_string())?;
            found.push(Certificate {
                path,
                not_before: Timestamp::from_second(not_before)?,
                not_after: Timestamp::from_second(not_after)?,
            });
        }
    }
    Ok(found)
}

/// Returns the `pki` directories of the server and of all nodes in a data directory.
pub fn pki_dirs(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = vec![dir.join("pki")];
    for entry in std::fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))? {
        found.push(entry?.path().join("pki"));
    }
    found.retain(|path| path.is_dir());
    found.sort();
    Ok(found)
}
