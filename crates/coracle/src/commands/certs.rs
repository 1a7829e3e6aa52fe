//! `coracle certs`: when certificates end, and new ones for nodes. Those that masters show are made
//! at their start, and renewed while they run.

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
            let mut is_any = false;
            for keys in folders(dir)? {
                let node = keys.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
                if let Some(membership) = Membership::load(&keys, &node, &[])? {
                    membership.renew().await.with_context(|| format!("node {node}"))?;
                    println!("node {node} has new certificates; it shows them from its next start on");
                    is_any = true;
                }
            }
            if !is_any {
                bail!(
                    "{} holds no node that joined by token; masters renew theirs by themselves",
                    dir.display()
                );
            }
            Ok(())
        }
    }
}

/// Every folder of keys in a data directory: the master's, and those of nodes.
fn folders(dir: &Path) -> Result<Vec<PathBuf>> {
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
    for Certificate { path, ends, .. } in certificates(dir)? {
        let days = ends.duration_since(now).as_hours() / 24;
        println!("{:<12} {days:<6} {}", ends.strftime("%Y-%m-%d").to_string(), path.display());
    }
    Ok(())
}

/// A certificate's file, and when it is valid.
pub(super) struct Certificate {
    pub(super) path: PathBuf,
    pub(super) begins: Timestamp,
    pub(super) ends: Timestamp,
}

/// All of a data directory.
pub(super) fn certificates(dir: &Path) -> Result<Vec<Certificate>> {
    let mut found = Vec::new();
    for folder in folders(dir)? {
        for entry in std::fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.extension().is_none_or(|end| end != "crt") {
                continue;
            }
            let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
            let (begins, ends) = validity(&text).with_context(|| path.display().to_string())?;
            found.push(Certificate {
                path,
                begins: Timestamp::from_second(begins)?,
                ends: Timestamp::from_second(ends)?,
            });
        }
    }
    Ok(found)
}
