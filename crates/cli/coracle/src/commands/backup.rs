//! `coracle backup`: creates, lists, verifies and restores archives.

use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use coracle_backup::schedule::manual_name;
use coracle_backup::volumes::ClaimId;
use coracle_backup::{
    Archive, Destination, EXTERNAL_KEYS_DIR, Identities, Location, RestoreOptions, RestoredToken, Summary,
};
use coracle_backup_service::{PATH, QUORUM_HEADER, SIZE_HEADER};
use coracle_client::user_agent;
use coracle_hint::{Message, WithHint as _};
use coracle_server::backup::{server_name, stopped_server_contents};
use coracle_util::datadir;
use futures::TryStreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use indicatif::HumanBytes;
use jiff::Timestamp;
use tokio::task::block_in_place;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::config::{backup_destination, backup_location};
use crate::cli::{BackupArgs, BackupCommand, ReadArchiveArgs, RestoreArgs};
use crate::terminal;

/// Maximum size of an error response body.
const ERROR_BYTES_MAX: usize = 64 << 10;

pub(super) async fn run(arguments: BackupArgs) -> Result<()> {
    let data_dir = &arguments.dir.data_dir;
    match arguments.command {
        BackupCommand::Create { output, overwrite, destination, recipient } => {
            let encrypted = |location| backup_destination(location, &recipient, "--recipient");
            let destination = match output {
                Some(file) if file.starts_with("s3:") => bail!("invalid --output: use --destination for S3"),
                Some(file) => {
                    super::overwrite::check(&file, overwrite)?;
                    let replaces = super::overwrite::may_replace(&file, overwrite);
                    encrypted(Location::Local(file))?.overwriting(replaces)
                }
                None => encrypted(backup_location(destination.as_deref(), data_dir)?)?
                    .join(&manual_name(&server_name(data_dir)?, Timestamp::now()))
                    .overwriting(false),
            };
            create(data_dir, &destination).await.context("failed to create a backup")
        }
        BackupCommand::List { destination, volumes } => {
            block_in_place(|| list(&backup_location(destination.as_deref(), data_dir)?, volumes))
        }
        BackupCommand::Verify(archive) => block_in_place(|| verify(&archive)),
        BackupCommand::Restore(arguments) => block_in_place(|| restore(data_dir, &arguments)),
        BackupCommand::Volume(command) => super::volume::run(command).await,
    }
}

async fn create(data_dir: &Path, destination: &Destination) -> Result<()> {
    if !data_dir.join("pki").is_dir() {
        return Err(coracle_backup::Error::no_server_data(data_dir).into());
    }
    let summary = match datadir::is_locked(data_dir) {
        true => download(data_dir, destination).await?,
        false => copy_stopped(data_dir, destination).await?,
    };
    warn_if_incomplete(&summary);
    terminal::note("the archive does not include volumes");
    terminal::hint("back up volumes with `coracle app backup create` or `coracle backup volume create`");
    println!("{}", destination.location());
    Ok(())
}

/// Backs up a running server through its API.
async fn download(data_dir: &Path, destination: &Destination) -> Result<Summary> {
    let request = async {
        let client = coracle_client::remote(&data_dir.join("kubeconfig"), &user_agent("backup")).await?;
        anyhow::Ok(client.send(http::Request::post(PATH).body(Vec::new().into())?).await?)
    };
    let response = request
        .await
        .context("failed to reach the running server")
        .hint("stop the server to back up its data directory")?;
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        let text = Limited::new(body, ERROR_BYTES_MAX).collect().await.map(|body| body.to_bytes());
        let error = Message::parse(&String::from_utf8_lossy(&text.unwrap_or_default())).into_error();
        return Err(error.context(format!("the server responded with {}", head.status)));
    }
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if header(QUORUM_HEADER) == "false" {
        terminal::warning("the server has no quorum, so the backup may lack the latest writes");
    }
    let body = SyncIoBridge::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));
    block_in_place(|| save(body, header(SIZE_HEADER).parse().unwrap_or_default(), destination))
        .context("failed to download the archive")
        .hint("check the server's log")
}

/// Backs up a stopped server's data directory.
async fn copy_stopped(data_dir: &Path, destination: &Destination) -> Result<Summary> {
    datadir::check_format(data_dir)?;
    let _lock = datadir::lock(data_dir)?;
    let contents = stopped_server_contents(data_dir).await?;
    let bytes = contents.bytes();
    let (reader, writer) = io::pipe()?;
    let writing = tokio::task::spawn_blocking(move || contents.write(writer));
    let saved = block_in_place(|| save(reader, bytes, destination));
    match (saved, writing.await?) {
        // The archive is incomplete because the writer failed.
        (Err(coracle_backup::Error::Corrupt(_) | coracle_backup::Error::Snapshot(_)), Err(error)) => {
            Err(error.into())
        }
        (saved, _) => Ok(saved?),
    }
}

/// Copies an archive of about `bytes` to `destination`, where it appears only if it is valid.
fn save(source: impl Read, bytes: u64, destination: &Destination) -> Result<Summary, coracle_backup::Error> {
    let mut copy = destination.create(bytes)?;
    let bar = terminal::transfer("Backing up".to_owned(), bytes);
    let source = Tee { source: bar.wrap_read(source), copy: &mut copy };
    let summary = Archive::new(source, bytes, &Identities::default())?.verify()?;
    copy.commit()?;
    Ok(summary)
}

/// A reader that writes everything it reads to `copy`.
struct Tee<R, W> {
    source: R,
    copy: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        let copied = self.copy.write_all(&buffer[..read]);
        copied.map_err(|error| io::Error::new(error.kind(), format!("failed to write the copy: {error}")))?;
        Ok(read)
    }
}

fn list(location: &Location, volumes: bool) -> Result<()> {
    let mut archives = Vec::new();
    if volumes {
        for claim in ClaimId::all_in(location)? {
            let directory = claim.directory_in(location);
            let backups = claim.backups_in(location)?;
            archives.extend(
                backups.iter().map(|backup| (backup.time, backup.bytes, directory.join(&backup.name))),
            );
        }
        archives.sort_by_key(|(time, ..)| *time);
    } else {
        archives.extend(
            location
                .list()?
                .iter()
                .map(|archive| (archive.modified, archive.bytes, location.join(&archive.name))),
        );
    }
    if archives.is_empty() {
        terminal::note(format!("no backups found in {location}"));
        return Ok(());
    }
    println!("{:<21} {:>11}  ARCHIVE", "CREATED", "SIZE");
    for (time, bytes, archive) in archives {
        let created = format!("{time:.0}");
        let size = HumanBytes(bytes).to_string();
        println!("{created:<21} {size:>11}  {archive}");
    }
    Ok(())
}

fn verify(arguments: &ReadArchiveArgs) -> Result<()> {
    let summary = read(arguments, "Verifying", |archive| archive.verify())
        .with_context(|| format!("failed to verify {}", arguments.archive))?;
    println!("{} is intact", arguments.archive);
    if let Some(header) = &summary.header {
        println!("created:   {:.0} by coracle {}", header.created, header.version);
    }
    if let Some(store) = summary.store {
        println!("datastore: revision {}, {} keys, {}", store.revision, store.keys, HumanBytes(store.bytes));
    }
    println!("images:    {} blobs", summary.blobs);
    warn_if_incomplete(&summary);
    Ok(())
}

fn restore(data_dir: &Path, arguments: &RestoreArgs) -> Result<()> {
    let dir = coracle_local_migration::open(data_dir)?;
    let options = RestoreOptions { force: arguments.force };
    let restored = read(&arguments.archive, "Restoring", |archive| archive.restore(dir.path(), options))
        .with_context(|| format!("failed to restore {}", arguments.archive.archive))?;
    warn_if_incomplete(&restored.summary);
    if let Some(replaced) = restored.replaced {
        terminal::note(format!("moved the previous data to {}", replaced.display()));
    }
    match restored.summary.store {
        Some(store) => {
            println!("restored {} keys at revision {} to {}", store.keys, store.revision, data_dir.display())
        }
        None => println!("restored keys and images to {}", data_dir.display()),
    }
    report_tokens(&restored.tokens);
    terminal::hint("start the server at one of the cluster's previous addresses, without --join");
    terminal::note("the archive does not include volumes, and pods whose volume is lost do not start");
    terminal::hint("restore lost volumes with `coracle app restore` or `coracle backup volume restore`");
    // Each file is named after its flag.
    for key in std::fs::read_dir(dir.path().join(EXTERNAL_KEYS_DIR)).into_iter().flatten().flatten() {
        terminal::hint(format!(
            "start the server with --{} {}",
            key.file_name().display(),
            key.path().display()
        ));
    }
    Ok(())
}

/// A backup cannot know which of its tokens were revoked later, so this lists them all.
fn report_tokens(tokens: &[RestoredToken]) {
    if tokens.is_empty() {
        return;
    }
    println!("these tokens are valid again until they expire, even if they were revoked after the backup:");
    for token in tokens {
        match token {
            RestoredToken::Access { namespace, name } => {
                println!("  access token {name} in namespace {namespace}")
            }
            RestoredToken::Join { id } => println!("  join token {id}"),
        }
    }
    terminal::hint(
        "once the server runs, revoke tokens with `coracle admin token revoke NAME -n NAMESPACE` or `coracle join-token revoke ID`",
    );
}

/// Opens an archive and passes it to `action`, while showing progress.
fn read<T>(
    arguments: &ReadArchiveArgs,
    message: &str,
    action: impl FnOnce(Archive<'_>) -> Result<T, coracle_backup::Error>,
) -> Result<T> {
    let identities = arguments.identity.as_deref().map(Identities::read).transpose()?.unwrap_or_default();
    let (source, bytes) = arguments.archive.parse::<Location>()?.open()?;
    let bar = terminal::transfer(message.to_owned(), bytes);
    Ok(action(Archive::new(bar.wrap_read(source), bytes, &identities)?)?)
}

fn warn_if_incomplete(summary: &Summary) {
    if summary.header.is_none() {
        terminal::warning(
            Message::new("a datastore snapshot has no keys or images")
                .hint("a restored server also needs the cluster's `pki` and `registry` directories"),
        );
    }
    if summary.store.is_none() {
        terminal::warning(
            Message::new("the cluster uses an external etcd, so the archive has no Kubernetes objects")
                .hint("back up and restore etcd with `etcdctl snapshot save` and `etcdutl snapshot restore`"),
        );
    }
    if summary.missing_blobs > 0 {
        terminal::warning(
            Message::new(format!(
                "the archive lacks {} image blobs that were missing or corrupt on the server",
                summary.missing_blobs
            ))
            .hint("back up another server, or push the affected images again"),
        );
    }
}
