//! `coracle admin pki`: lists expiry dates and rotates node certificates. Servers issue their own at startup and
//! renew them while running.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_bootstrap::certificates::{Certificate, certificates, pki_dirs};
use coracle_bootstrap::credentials::NodeCredentials;
use coracle_hint::WithHint as _;
use k8s_openapi::jiff::Timestamp;

use crate::cli::{PkiArgs, PkiCommand};

pub(super) async fn run(arguments: PkiArgs) -> Result<()> {
    let dir = &arguments.dir.data_dir;
    match arguments.command.unwrap_or(PkiCommand::List) {
        PkiCommand::List => list(dir),
        #[cfg(feature = "server")]
        PkiCommand::RotateCa { kubeconfig, command } => {
            super::rotate_ca::run(&crate::cli::ClusterArgs { kubeconfig, dir: arguments.dir }, command).await
        }
        PkiCommand::Rotate => {
            let mut rotated_any = false;
            for keys in pki_dirs(dir)? {
                let node = keys.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
                if let Some(credentials) = NodeCredentials::load(&keys, &node, &[])? {
                    credentials
                        .renew()
                        .await
                        .with_context(|| format!("failed to rotate the certificates of node {node}"))?;
                    println!("rotated the certificates of node {node}; restart the agent to use them");
                    rotated_any = true;
                }
            }
            if !rotated_any {
                bail!(anyhow!("no node certificates to rotate in {}", dir.display()).hint(
                    "run this command on an agent that joined with a token; \
                     servers renew their certificates automatically"
                ));
            }
            Ok(())
        }
    }
}

fn list(dir: &Path) -> Result<()> {
    println!("{:<12} {:<6} CERTIFICATE", "EXPIRES", "DAYS");
    let now = Timestamp::now();
    for Certificate { path, not_after, .. } in certificates(dir)? {
        let days = not_after.duration_since(now).as_hours() / 24;
        println!("{:<12} {days:<6} {}", not_after.strftime("%Y-%m-%d").to_string(), path.display());
    }
    Ok(())
}
