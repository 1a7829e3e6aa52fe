//! A server of this version takes over from one of an earlier release, and serves that release's agents.
//!
//! Each directory of `fixtures/` has what a release wrote: `master.tar.gz` is a data directory without its
//! authorities, with the node `old` and its pod `web`; `agent.jsonl` has the requests of that node's agent.
//! `docs/contributing/releasing.md` says how to add one.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_pki::Pki;
use http::Request;
use serde_json::Value;

use crate::site::Site;

#[tokio::test]
async fn the_data_and_the_agents_of_earlier_releases_are_served() -> Result<()> {
    for release in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/fixtures"))? {
        let release = release?.path();
        serve(&release).await.with_context(|| release.display().to_string())?;
    }
    Ok(())
}

async fn serve(release: &Path) -> Result<()> {
    let site = Site::new();
    let data = site.data("server");
    tar::Archive::new(flate2::read::GzDecoder::new(File::open(release.join("master.tar.gz"))?))
        .unpack(&data)?;
    let _server = site.start_server();
    site.until("/api/v1/namespaces/default/secrets/words", |secret| secret["data"]["a"] == "a2VwdA==")
        .await?;

    let pki = Pki::load_or_create(Some(&data.join("pki")))?;
    let credential = coracle_bootstrap::credentials::node_credential(&pki, "old", site.ip(1).parse()?)?;
    for line in fs::read_to_string(release.join("agent.jsonl"))?.lines() {
        let recorded: Value = serde_json::from_str(line)?;
        let text = |field: &str| recorded[field].as_str().unwrap_or_default();
        let client = site.client(Some(&credential), recorded["as"].as_str());
        let body = recorded.get("body").map(serde_json::to_vec).transpose()?.unwrap_or_default();
        coracle_testkit::eventually(text("uri"), || async {
            let request = Request::builder().method(text("method")).uri(text("uri"));
            let request = request.header("content-type", text("contentType")).body(body.clone().into())?;
            let code = client.send(request).await?.status();
            // The objects that the agent created already exist in the fixture.
            ensure!(code.is_success() || (text("method") == "POST" && code == 409), "{code}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
