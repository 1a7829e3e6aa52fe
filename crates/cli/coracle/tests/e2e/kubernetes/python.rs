//! Tests with the unmodified Kubernetes Python client.

use std::path::Path;

use anyhow::Result;
use coracle_test_support::python_client;

use crate::harness::Cluster;

const SCRIPTS: &str = concat!(env!("CORACLE_ROOT"), "tests/python");

async fn run(script: &str) -> Result<()> {
    let Some(python) = python_client() else { return Ok(()) };
    let cluster = Cluster::start().await?;
    cluster.run(Path::new(&python), &[&format!("{SCRIPTS}/{script}")]).await?;
    Ok(())
}

#[tokio::test]
async fn lists_creates_watches_and_deletes() -> Result<()> {
    run("session.py").await
}

#[tokio::test]
async fn typed_calls_for_every_kind() -> Result<()> {
    run("typed.py").await
}

/// Sends Helm's requests; the client library makes no difference to the server.
#[tokio::test]
async fn helm_style_releases() -> Result<()> {
    run("helm.py").await
}
