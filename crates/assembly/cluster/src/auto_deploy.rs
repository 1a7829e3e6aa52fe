//! k3s's auto-deploy manifest directory. Each file is applied when it appears or changes, and retried until
//! it succeeds, since it may depend on a CRD or namespace from another file. Objects are never deleted.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use coracle_client::manifest;
use coracle_hint::Message;
use futures::future::BoxFuture;

/// How often the directory is read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum subdirectory depth; deeper files are ignored.
const DEPTH_MAX: usize = 8;

/// The manifest directory and the last outcome for each file.
pub struct AutoDeployer {
    client: kube::Client,
    dir: PathBuf,
    /// Names of files and directories to skip, without extensions.
    disabled: Vec<String>,
    outcomes: HashMap<PathBuf, Outcome>,
}

#[derive(PartialEq)]
enum Outcome {
    /// Applied at this modification time and length.
    Applied(SystemTime, u64),
    /// Failed with this error, which has been logged.
    Failed(String),
}

impl AutoDeployer {
    /// Creates a deployer for `dir` that skips the files and directories named in `disabled`.
    pub fn new(client: kube::Client, dir: PathBuf, disabled: Vec<String>) -> Self {
        Self { client, dir, disabled, outcomes: HashMap::new() }
    }

    /// Polls the directory forever, applying changes.
    pub async fn watch(&mut self) -> ! {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.apply_changed().await;
        }
    }

    /// Applies new, changed and previously failed files in name order.
    pub fn apply_changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.apply_changed_inner())
    }

    async fn apply_changed_inner(&mut self) {
        let mut before = std::mem::take(&mut self.outcomes);
        for file in self.files(&self.dir, DEPTH_MAX) {
            let Ok(metadata) = file.metadata() else { continue };
            let applied =
                Outcome::Applied(metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH), metadata.len());
            let before = before.remove(&file);
            let outcome = if before.as_ref() == Some(&applied) {
                applied
            } else {
                self.apply(&file).await.map_or_else(
                    |error| Outcome::Failed(Message::from_error(&error).to_string()),
                    |()| applied,
                )
            };
            if let Outcome::Failed(why) = &outcome
                && before.as_ref() != Some(&outcome)
            {
                tracing::warn!("failed to apply manifest, retrying: {why}");
            }
            self.outcomes.insert(file, outcome);
        }
    }

    /// Applies every document even after a failure, since an earlier one may depend on a later one. Returns
    /// the first error.
    async fn apply(&self, file: &Path) -> Result<(), manifest::Error> {
        let mut outcome = Ok(());
        for document in manifest::read(file)? {
            outcome = outcome.and(manifest::apply(&self.client, &document).await.map(drop));
        }
        outcome
    }

    fn files(&self, dir: &Path, depth: usize) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        let mut files = Vec::new();
        for path in paths {
            let stem = path.file_stem().unwrap_or_default().to_string_lossy();
            if stem.starts_with('.') || self.disabled.iter().any(|name| *name == stem) {
                continue;
            }
            if path.is_dir() && depth > 0 {
                files.extend(self.files(&path, depth - 1));
            } else if manifest::has_manifest_extension(&path) && !path.with_added_extension("skip").exists() {
                files.push(path);
            }
        }
        files
    }
}
