//! `coracle admin pki rotate-ca`: starts, inspects and finishes a rotation of the cluster's CAs.

use anyhow::{Result, anyhow, bail};
use coracle_bootstrap::ca_rotation::{PATH, RotationRequest, RotationStatus};
use coracle_client::{Api, api_message};
use coracle_hint::WithHint as _;
use coracle_objects::well_known::CERTIFICATE_ISSUER;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::target::Target;
use crate::cli::{ClusterArgs, RotateCaCommand};
use crate::terminal;

/// Maximum number of pending nodes to print. The rest are counted.
const NAMES_MAX: usize = 20;
const RESTART_HINT: &str = "restart each server, one at a time";

pub(super) async fn run(cluster: &ClusterArgs, command: RotateCaCommand) -> Result<()> {
    let target = Target::resolve(cluster)?;
    let client = match command {
        RotateCaCommand::Status => target.check("pki").await?,
        _ => target.announce("pki").await?,
    };
    let status = match command {
        RotateCaCommand::Start { force } => {
            send(&client, Some(RotationRequest { finish: false, force })).await?
        }
        RotateCaCommand::Status => send(&client, None).await?,
        RotateCaCommand::Finish { force } => {
            if !force {
                check_nodes(&client).await?;
            }
            send(&client, Some(RotationRequest { finish: true, force })).await?
        }
    };
    let Some(status) = status else {
        println!("the CAs have never been rotated");
        return Ok(());
    };
    print(&status, &pending_nodes(&client, &status).await?);
    Ok(())
}

async fn send(client: &kube::Client, change: Option<RotationRequest>) -> Result<Option<RotationStatus>> {
    let request = match change {
        Some(change) => http::Request::post(PATH)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(&change)?)?,
        None => http::Request::get(PATH).body(Vec::new())?,
    };
    match client.request(request).await {
        Err(kube::Error::Api(status)) if status.code == 404 => {
            bail!("failed to rotate the CAs: ephemeral clusters do not support CA rotation")
        }
        result => result.map_err(|error| anyhow!("failed to rotate the CAs: {}", api_message(&error))),
    }
}

/// Fails if a node still depends on the old CA. Pending servers are reported first, by the server.
async fn check_nodes(client: &kube::Client) -> Result<()> {
    let status = send(client, None).await?;
    let Some(status) = status.filter(|status| status.is_overlapping && status.pending_servers.is_empty())
    else {
        return Ok(());
    };
    let nodes = pending_nodes(client, &status).await?;
    if !nodes.is_empty() {
        bail!(
            anyhow!("these nodes still use the old CA: {}", summarize(&nodes))
                .hint("wait until they are online, or pass --force to have them renew when they return")
        );
    }
    Ok(())
}

async fn pending_nodes(client: &kube::Client, status: &RotationStatus) -> Result<Vec<String>> {
    let nodes = Api::<Node>::all(client.clone()).list_metadata(&ListParams::default()).await?;
    let pending =
        nodes.iter().filter(|node| node.annotations().get(CERTIFICATE_ISSUER) != Some(&status.issuer));
    Ok(pending.map(|node| node.name_any()).collect())
}

fn print(status: &RotationStatus, nodes: &[String]) {
    println!("new CA:          {}", status.issuer);
    println!("phase:           {}", if status.is_overlapping { "overlap" } else { "finished" });
    println!("pending servers: {}", summarize(&status.pending_servers));
    println!("pending nodes:   {}", summarize(nodes));
    if !status.pending_servers.is_empty() {
        terminal::hint(RESTART_HINT);
    } else if status.is_overlapping && nodes.is_empty() {
        terminal::hint(
            "replace all copies of the kubeconfig, and then run `coracle admin pki rotate-ca finish`",
        );
    }
}

fn summarize(names: &[String]) -> String {
    match names.len() {
        0 => "none".to_owned(),
        count if count <= NAMES_MAX => names.join(", "),
        count => format!("{} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    }
}
