//! `coracle app restore`. Servers have no decryption key, so an encrypted backup passes through this process.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use coracle_apps_api::Restored;
use coracle_apps_types::Backup;
use coracle_hint::WithHint as _;
use http::Method;
use http::header::CONTENT_TYPE;

use super::client::{AppClient, decode, escape};
use super::{backup, output};
use crate::cli::{AppOutput, AppRestoreArgs};
use crate::commands::connection::file_body;
use crate::terminal;

/// The start of an encrypted file.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

pub(super) async fn run(client: &AppClient, flags: &AppRestoreArgs, format: AppOutput) -> Result<()> {
    let name = client.id.name();
    let spinner = terminal::spinner(format!("restoring {name}"));
    let restored = restore(client, flags).await;
    spinner.finish_and_clear();
    let restored = restored.with_context(|| format!("failed to restore {name}"))?;
    let source = restored.backup.as_ref().map(|backup| format!(" from backup {backup}")).unwrap_or_default();
    output::print(format, &restored, &format!("restored {name} on node {}{source}", restored.node))?;
    if let Some(volume) = &restored.previous_volume {
        terminal::note(format_args!("the previous volume is retained as PersistentVolume {volume}"));
    }
    Ok(())
}

async fn restore(client: &AppClient, flags: &AppRestoreArgs) -> Result<Restored> {
    let node = flags.node.as_ref().map(|node| format!("&node={}", escape(node))).unwrap_or_default();
    let suffix = format!("/restore?wait=true&timeout={}ms{node}", flags.timeout.as_millis());
    if let Some(path) = &flags.file {
        let file = File::open(path).with_context(|| format!("failed to open {}", path.display()))?;
        return upload(client, &suffix, plaintext(file, flags)?).await;
    }
    let backup = find(client, flags.backup.as_deref()).await?;
    let suffix = format!("{suffix}&backup={}", escape(&backup.name));
    if !backup.encrypted {
        return client.call(Method::POST, &suffix).await;
    }
    identity(flags)?;
    let mut file = tempfile::tempfile().context("failed to create a temporary file")?;
    backup::copy(client, &backup, &mut file).await.context("failed to download the backup")?;
    file.rewind()?;
    upload(client, &suffix, plaintext(file, flags)?).await
}

/// Returns the backup with this name, or the latest.
async fn find(client: &AppClient, name: Option<&str>) -> Result<Backup> {
    // Read first, so that a backup in between does not count as missing.
    let last_backup = client.app().await?.status.last_backup;
    let backups = backup::list(client).await?.items;
    let found = backups.into_iter().find(|backup| name.is_none_or(|name| name == backup.name));
    match name {
        Some(name) => found.with_context(|| format!("backup {name:?} not found")),
        None => {
            let backup =
                found.context("the application has no backups").hint("to restore an archive, pass --file")?;
            let checked = backup.check_latest(last_backup).map_err(anyhow::Error::new);
            checked.hint(format!("start that server, or pass --backup {}", backup.name))?;
            Ok(backup)
        }
    }
}

async fn upload(client: &AppClient, suffix: &str, archive: File) -> Result<Restored> {
    let body = file_body(tokio::fs::File::from_std(archive));
    let request = client.request(Method::POST, suffix).header(CONTENT_TYPE, "application/gzip");
    decode(client.connection.send(request.body(body)?).await?.into_body()).await
}

/// Decrypts an archive if necessary.
fn plaintext(file: File, flags: &AppRestoreArgs) -> Result<File> {
    let mut reader = BufReader::new(file);
    let mut file = match reader.fill_buf().context("failed to read the archive")?.starts_with(AGE_MAGIC) {
        true => decrypt(reader, identity(flags)?)?,
        false => reader.into_inner(),
    };
    file.rewind()?;
    Ok(file)
}

fn identity(flags: &AppRestoreArgs) -> Result<&Path> {
    flags
        .identity
        .as_deref()
        .context("the backup is encrypted")
        .hint("pass the age identity file with --identity")
}

/// The result has no name, so it disappears even if this process is killed.
fn decrypt(source: BufReader<File>, identity: &Path) -> Result<File> {
    let identities = coracle_backup::Identities::read(identity)?;
    let mut file = tempfile::tempfile().context("failed to create a temporary file")?;
    std::io::copy(&mut identities.decrypt(source)?, &mut file).context("failed to decrypt the backup")?;
    Ok(file)
}
