//! Conversations with a real kube-apiserver 1.36, replayed against ours: requests, and what it answered. All agree.
//!
//! `tests/conversations/<area>/<name>.json` has the steps of each; [`step`] says what a step is. What no two servers share
//! (uids, versions, times, generated names) is left out of the comparison, and so are texts for people.

mod compare;
mod server;
mod step;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;

use server::Server;

use crate::cluster::Cluster;

const CONVERSATIONS: &str = concat!(env!("CORACLE_ROOT"), "tests/conversations");
/// Conversations that are replayed at once.
const CONCURRENCY: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_recorded_conversation_agrees() -> Result<()> {
    let files = files(Path::new(CONVERSATIONS))?;
    ensure!(!files.is_empty(), "there are no conversations in {CONVERSATIONS}");
    let cluster = Cluster::start().agents(0).await?;
    let server = Server::from_kubeconfig(&cluster.kubeconfig())?;
    let differing = replay(&server, &files, CONCURRENCY).await;
    // Some conversations wait for what happens by itself, with a limit that a busy machine
    // may miss: they get a second chance, one at a time.
    let files: Vec<PathBuf> = differing.into_iter().map(|(file, _)| file).collect();
    let differing = replay(&server, &files, 1).await;
    let reports: Vec<String> = differing
        .iter()
        .map(|(file, differences)| format!("{}\n  {}", file.display(), differences.join("\n  ")))
        .collect();
    ensure!(reports.is_empty(), "{}", reports.join("\n"));
    cluster.stop().await;
    Ok(())
}

/// The conversations that differ, and in what.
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

fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for area in std::fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        for file in std::fs::read_dir(area?.path())? {
            found.push(file?.path());
        }
    }
    found.sort();
    Ok(found)
}
