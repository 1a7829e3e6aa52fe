//! Replays requests recorded against a real kube-apiserver 1.36 and checks that our responses match.
//!
//! Each conversation is in `tests/conversations/<area>/<name>.json`; [`step`] describes the format.
//! Server-specific values (UIDs, versions, times, generated names) are not compared. Of messages, only the
//! fragments that clients match on are; see `tests/conversations/README.md`.

mod compare;
mod server;
mod step;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;

use server::Server;

use crate::harness::Cluster;

const CONVERSATIONS: &str = concat!(env!("CORACLE_ROOT"), "tests/conversations");
/// Number of conversations replayed concurrently.
const CONCURRENCY: usize = 4;

#[tokio::test]
async fn responses_match_recorded_conversations() -> Result<()> {
    let files = files(Path::new(CONVERSATIONS))?;
    ensure!(!files.is_empty(), "there are no conversations in {CONVERSATIONS}");
    let cluster = Cluster::start().agents(0).emulated_version(36).await?;
    let server = Server::from_kubeconfig(&cluster.kubeconfig())?;
    let differing = replay(&server, &files, CONCURRENCY).await;
    // Some conversations wait for asynchronous changes and may time out on a busy machine, so retry failures
    // one at a time.
    let files: Vec<PathBuf> = differing.into_iter().map(|(file, _)| file).collect();
    let differing = replay(&server, &files, 1).await;
    let reports: Vec<String> = differing
        .iter()
        .map(|(file, differences)| format!("{}\n  {}", file.display(), differences.join("\n  ")))
        .collect();
    ensure!(reports.is_empty(), "{}", reports.join("\n"));
    Ok(())
}

/// Replays `files` and returns those that differ, with their differences.
async fn replay(server: &Server, files: &[PathBuf], concurrency: usize) -> Vec<(PathBuf, Vec<String>)> {
    let replayed = futures::stream::iter(files).map(|file| async move {
        let differences = step::replay(server, file).await;
        (file.clone(), differences.unwrap_or_else(|error| vec![format!("{error:#}")]))
    });
    replayed
        .buffer_unordered(concurrency)
        .filter(|(_, why)| std::future::ready(!why.is_empty()))
        .collect()
        .await
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for area in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let area = area?.path();
        if !area.is_dir() {
            continue;
        }
        for file in std::fs::read_dir(area)? {
            found.push(file?.path());
        }
    }
    found.sort();
    Ok(found)
}
