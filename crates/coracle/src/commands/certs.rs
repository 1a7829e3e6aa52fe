//! `coracle certs`: lists expiry dates and rotates node certificates. Servers issue their own at startup and
//! renew them while running.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use coracle_pki::tls::validity;
use k8s_openapi::jiff::Timestamp;

use crate::cli::{CertsArgs, CertsCommand};
use crate::joining::Membership;

pub(super) async fn run(arguments: CertsArgs) -> Result<()> {
    let dir = &arguments.dir.data_dir;
    match arguments.command.unwrap_or(CertsCommand::Ls) {
        CertsCommand::Ls => list(dir),
        CertsCommand::Rotate => {
            let mut rotated_any = false;
            for keys in pki_dirs(dir)? {
                let node = keys.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
                if let Some(membership) = Membership::load(&keys, &node, &[])? {
                    membership.renew().await.with_context(|| format!("node {node}"))?;
                    println!("node {node} has new certificates; it shows them from its next start on");
                    rotated_any = true;
                }
            }
            if !rotated_any {
                bail!(
                    "{} holds no node that joined by token; servers renew theirs by themselves",
                    dir.display()
                );
            }
            Ok(())
        }
    }
}

/// Returns the `pki` directories of the server and of all nodes in a data directory.
fn pki_dirs(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = vec![dir.join("pki")];
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        found.push(entry?.path().join("pki"));
    }
    found.retain(|path| path.is_dir());
    found.sort();
    Ok(found)
}

fn list(dir: &Path) -> Result<()> {
    println!("{:<12} {:<6} CERTIFICATE", "ENDS", "DAYS");
    let now = Timestamp::now();
    for Certificate { path, not_after, .. } in certificates(dir)? {
        let days = not_after.duration_since(now).as_hours() / 24;
        println!("{:<12} {days:<6} {}", not_after.strftime("%Y-%m-%d").to_string(), path.display());
    }
    Ok(())
}

/// A certificate's path and validity period.
pub(super) struct Certificate {
    pub(super) path: PathBuf,
    pub(super) not_before: Timestamp,
    pub(super) not_after: Timestamp,
}

/// Reads all certificates in a data directory.
pub(super) fn certificates(dir: &Path) -> Result<Vec<Certificate>> {
    let mut found = Vec::new();
    for folder in pki_dirs(dir)? {
        for entry in std::fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.extension().is_none_or(|end| end != "crt") {
                continue;
            }
            let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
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
