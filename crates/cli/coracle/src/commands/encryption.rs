//! `coracle admin encryption`: the keys that Secrets are encrypted with.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_key_rotation::encryption::{PATH, Phase, StepRequest, StepResponse};

use super::target::Target;
use crate::cli::EncryptionCommand;

/// Attempts per step. A step fails temporarily during an election, or if re-encryption outlasts the request.
const ATTEMPTS_MAX: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn run(EncryptionCommand::RotateKeys { cluster }: EncryptionCommand) -> Result<()> {
    let client = Target::resolve(&cluster)?.announce("encryption").await?;
    let mut request = StepRequest { start: true };
    loop {
        let StepResponse { phase, offline } = step(&client, request).await?;
        request.start = false;
        match phase {
            Phase::Distribute => println!("distributed the new key"),
            Phase::Switch => println!("switched to the new key"),
            Phase::Reencrypt => println!("re-encrypting Secrets"),
            Phase::Retire => {
                println!("retired the old key");
                for name in offline {
                    println!("server {name} is offline and loads the new key when it starts");
                }
                return Ok(());
            }
        }
    }
}

async fn step(client: &kube::Client, request: StepRequest) -> Result<StepResponse> {
    let mut attempts = 1;
    loop {
        let post = http::Request::post(PATH).header(http::header::CONTENT_TYPE, "application/json");
        match client.request(post.body(serde_json::to_vec(&request)?)?).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                bail!(anyhow!("failed to rotate the encryption key: the server does not manage it").hint(
                    "with --encryption-provider-config or an external etcd, rotate the keys in \
                     your own configuration. Otherwise, upgrade the server"
                ))
            }
            Err(kube::Error::Api(status)) if matches!(status.code, 503 | 504) && attempts < ATTEMPTS_MAX => {
                crate::terminal::warning(format!("{}; retrying", status.message));
            }
            result => {
                return result
                    .context("failed to rotate the encryption key")
                    .hint("Secrets remain readable. Run this command again on a running server to resume");
            }
        }
        attempts += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
