//! The build cache that all of a user's projects share, in `~/.cache/coracle/build`.
//!
//! An entry is a directory that appears and disappears atomically. Its modification time is that of its last use.
//! Names that start with a dot are locks and incomplete entries.

use std::cmp::Reverse;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;
use coracle_images::Digest;
use coracle_util::durable;

use crate::report;

/// Beyond this many entries, the least recently used ones are deleted.
const ENTRIES_MAX: usize = 16;
/// Anything that was used more recently is kept, because a running build may need it.
const IN_USE: Duration = Duration::from_secs(3600);
/// How often to check whether another build has finished an entry.
const LOCK_PERIOD: Duration = Duration::from_millis(100);

/// Returns the entry for `inputs`. If there is none, calls `fill` with an empty directory, which is renamed afterwards.
pub(crate) async fn directory(
    name: &str,
    inputs: &[&[u8]],
    fill: impl AsyncFnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let cache = coracle_images::local::cache_dir().context("failed to locate the build cache");
    let cache = std::path::absolute(cache.hint("set HOME or XDG_CACHE_HOME")?.join("build"))?;
    let digests: Vec<u8> = inputs.iter().flat_map(|input| *Digest::of(input).as_bytes()).collect();
    get_or_fill(&cache, &format!("{name}-{:.32}", Digest::of(&digests).to_hex()), fill).await
}

async fn get_or_fill(
    cache: &Path,
    key: &str,
    fill: impl AsyncFnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let entry = cache.join(key);
    let context = || format!("failed to write to the build cache {}", cache.display());
    durable::create_dir_all(cache).with_context(context)?;
    let _lock = lock(&cache.join(format!(".{key}.lock"))).await.with_context(context)?;
    match File::open(&entry) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        opened => {
            opened.and_then(|dir| dir.set_modified(SystemTime::now())).with_context(context)?;
            return Ok(entry);
        }
    }
    let incomplete = tempfile::tempdir_in(cache).with_context(context)?;
    fill(incomplete.path()).await?;
    // Otherwise, a power loss could leave an entry with empty files.
    durable::sync_file_system(cache).with_context(context)?;
    fs::rename(incomplete.path(), &entry).with_context(context)?;
    if let Err(error) = evict(cache)
        // Another build may have deleted the same files.
        && error.kind() != ErrorKind::NotFound
    {
        report::warning(format!("failed to clean up {}: {error}", cache.display()));
    }
    Ok(entry)
}

/// Polls, so that the build can be canceled.
async fn lock(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PERIOD).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

fn evict(cache: &Path) -> io::Result<()> {
    let mut entries = Vec::new();
    let mut others = Vec::new();
    for found in fs::read_dir(cache)? {
        let found = found?;
        let list =
            if found.file_name().to_string_lossy().starts_with('.') { &mut others } else { &mut entries };
        list.push((Reverse(found.metadata()?.modified()?), found.file_name()));
    }
    entries.sort();
    let trash = tempfile::tempdir_in(cache)?;
    for (Reverse(used_at), name) in entries.into_iter().skip(ENTRIES_MAX).chain(others) {
        if used_at.elapsed().is_ok_and(|age| age > IN_USE) {
            fs::rename(cache.join(&name), trash.path().join(&name))?;
        }
    }
    trash.close()
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[tokio::test]
    async fn fills_once_and_evicts_the_least_recently_used() {
        let dir = tempfile::tempdir().unwrap();
        let cache = dir.path();
        for index in 0..ENTRIES_MAX as u64 {
            let entry = cache.join(index.to_string());
            fs::create_dir(&entry).unwrap();
            File::open(entry)
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(index))
                .unwrap();
        }
        for (key, is_cached) in [("0", true), ("new", false)] {
            assert_eq!(
                get_or_fill(cache, key, async |_: &Path| Err(anyhow!("failed"))).await.is_ok(),
                is_cached
            );
        }
        get_or_fill(cache, "new", async |dir: &Path| Ok(fs::write(dir.join("a"), "")?)).await.unwrap();
        assert_eq!(["new/a", "0", "1", "2"].map(|name| cache.join(name).exists()), [true, true, false, true]);
    }
}
