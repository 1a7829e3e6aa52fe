//! `coracle app backup`: creates, lists and downloads the backups of an application's volume.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_apps_types::Backup;
use coracle_dialer::http_client::full;
use coracle_hint::WithHint as _;
use coracle_util::durable;
use http::Method;
use http_body_util::BodyExt as _;
use indicatif::HumanBytes;

use super::client::{AppClient, List};
use super::output;
use crate::cli::{AppBackupCommand, AppOutput};
use crate::commands::overwrite;
use crate::terminal;

/// How long a download may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(client: &AppClient, command: AppBackupCommand, format: AppOutput) -> Result<()> {
    match command {
        AppBackupCommand::Create => {
            let backup: Backup =
                client.call(Method::POST, "/backups").await.context("failed to create a backup")?;
            output::print(format, &backup, &backup.name)
        }
        AppBackupCommand::List => {
            let backups = list(client).await?;
            let rows = backups.items.iter().map(|backup| {
                vec![
                    backup.name.clone(),
                    output::time(Some(backup.created_at)),
                    HumanBytes(backup.bytes).to_string(),
                ]
            });
            output::print(format, &backups, &output::table(&["NAME", "CREATED", "SIZE"], rows))
        }
        AppBackupCommand::Download { backup: name, file, overwrite } => {
            let mut backups = list(client).await?.items.into_iter();
            let backup = backups.find(|backup| name.as_ref().is_none_or(|name| backup.name == *name));
            let backup =
                backup.context("backup not found").hint(format!("run {}", client.command("backup list")))?;
            // The server must not choose an arbitrary path.
            let is_safe = backup.name.contains(".tar.gz") && !backup.name.contains('/');
            ensure!(is_safe, "invalid backup name {:?}", backup.name);
            let file = file.unwrap_or_else(|| PathBuf::from(&backup.name));
            overwrite::check(&file, overwrite)?;
            download(client, &backup, &file, overwrite)
                .await
                .with_context(|| format!("failed to download {}", file.display()))?;
            if backup.encrypted {
                terminal::hint("decrypt the archive with `age --decrypt --identity KEY_FILE`");
            }
            output::print(format, &backup, &file.to_string_lossy())
        }
    }
}

pub(super) async fn list(client: &AppClient) -> Result<List<Backup>> {
    client.list("/backups").await.context("failed to list backups")
}

/// `file` is created only once it is complete.
async fn download(client: &AppClient, backup: &Backup, file: &Path, overwrite: bool) -> Result<()> {
    let mut partial = tempfile::NamedTempFile::new_in(durable::parent(file))?;
    let bar = terminal::transfer("Downloading".to_owned(), backup.bytes);
    copy(client, backup, bar.wrap_write(&mut partial)).await?;
    overwrite::persist(partial, file, overwrite)
}

/// Writes a backup's archive to `writer`.
pub(super) async fn copy(client: &AppClient, backup: &Backup, mut writer: impl Write) -> Result<()> {
    let mut body = client.send(Method::GET, &format!("/backups/{}", backup.name), full("")).await?;
    let mut bytes = 0_u64;
    while let Some(frame) = tokio::time::timeout(STALL_TIMEOUT, body.frame()).await? {
        let data = frame?.into_data().unwrap_or_default();
        writer.write_all(&data)?;
        bytes += u64::try_from(data.len())?;
    }
    ensure!(bytes == backup.bytes, "the archive is truncated");
    Ok(())
}
