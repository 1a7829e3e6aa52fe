//! Version skew: the current server opens an earlier release's data and serves that release's agents.
//!
//! Each directory in `fixtures/` was recorded from a release. `master.tar.gz` is a data directory without its
//! CAs, containing the node `old` and its pod `web`. `agent.jsonl` holds the requests of that node's agent. See
//! `docs/contributing/releasing.md` to add a fixture.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_pki::Pki;
use http::Request;
use serde_json::Value;

use crate::testbed::Testbed;

#[tokio::test]
async fn supports_data_and_agents_of_earlier_releases() -> Result<()> {
    for release in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/fixtures"))? {
        let release = release?.path();
        serve(&release).await.with_context(|| release.display().to_string())?;
    }
    Ok(())
}

async fn serve(release: &Path) -> Result<()> {
    let testbed = Testbed::new();
    let data = testbed.data("server");
    tar::Archive::new(flate2::read::GzDecoder::new(File::open(release.join("master.tar.gz"))?))
        .unpack(&data)?;
    let pki = Pki::load_or_create(Some(&data.join("pki")))?;
    let _server = testbed.start_server();
    testbed
        .until("/api/v1/namespaces/default/secrets/words", |secret| secret["data"]["a"] == "a2VwdA==")
        .await?;

    let credential = coracle_bootstrap::credentials::node_credential(&pki, "old", testbed.ip(1).parse()?)?;
    for line in fs::read_to_string(release.join("agent.jsonl"))?.lines() {
        let recorded: Value = serde_json::from_str(line)?;
        let text = |field: &str| recorded[field].as_str().unwrap_or_default();
        let client = testbed.client(Some(&credential), recorded["as"].as_str());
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
