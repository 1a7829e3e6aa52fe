//! `coracle join-token`: join tokens for servers and agents, stored as Kubernetes bootstrap token Secrets.

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result};
use coracle_bootstrap::token::{AGENTS_GROUP, JoinToken, SECRET_TYPE, SERVERS_GROUP};
use coracle_client::Api;
use coracle_objects::node_grant::NodeGrant;
use coracle_pki::tls;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{Timestamp, ToSpan as _};
use kube::api::{DeleteParams, ListParams, PostParams};

use super::target::Target;
use super::token_kind::TokenKind;
use crate::cli::{JoinTokenArgs, JoinTokenCommand, NodeTokenArgs};
use crate::terminal;

const NAMESPACE: &str = "kube-system";
const TTL_HOURS_DEFAULT: u32 = 24;
/// Even with the largest pod CIDRs, this many devices use less than half of the default cluster CIDR.
const DEVICES_MAX_DEFAULT: usize = 50;

pub(super) async fn run(arguments: JoinTokenArgs) -> Result<()> {
    let target = Target::resolve(&arguments.cluster)?;
    let client = match arguments.command {
        Some(JoinTokenCommand::List) => target.check("join-token").await?,
        _ => target.announce("join-token").await?,
    };
    let secrets: Api<Secret> = Api::namespaced(client, NAMESPACE);
    let default = JoinTokenCommand::Create { ttl: TTL_HOURS_DEFAULT, node: NodeTokenArgs::default() };
    match arguments.command.unwrap_or(default) {
        JoinTokenCommand::Create { ttl, node } => create(&secrets, &target, ttl, node).await,
        JoinTokenCommand::List => list(&secrets).await,
        JoinTokenCommand::Revoke { id } => {
            let name = format!("bootstrap-token-{id}");
            secrets
                .delete(&name, &DeleteParams::default())
                .await
                .with_context(|| format!("failed to revoke token {id}"))?;
            crate::terminal::note(format!("revoked token {id}"));
            Ok(())
        }
    }
}

async fn create(secrets: &Api<Secret>, target: &Target, ttl_hours: u32, node: NodeTokenArgs) -> Result<()> {
    let kind = if node.agent || node.device { TokenKind::Agent } else { TokenKind::Server };
    let labels = node.node_label.into_iter().collect();
    let nodes_max = node.device.then(|| node.max_nodes.map_or(DEVICES_MAX_DEFAULT, NonZeroUsize::get));
    let grant = NodeGrant { is_device: node.device, labels, namespaces: node.namespaces, nodes_max };
    let (name, group, description) = match kind {
        TokenKind::Agent if grant.is_device => {
            ("device", AGENTS_GROUP, "allows machines to join the cluster as devices")
        }
        TokenKind::Agent => ("agent", AGENTS_GROUP, "allows machines to join the cluster as agents"),
        TokenKind::Server => (
            "server",
            SERVERS_GROUP,
            "allows machines to join as servers, which grants full control of the cluster, including its CA \
             keys and all Secrets",
        ),
    };
    // Read the CA from the kubeconfig, since an ephemeral cluster has no `pki` directory.
    let pem = target.context.ca_pem()?;
    let token = JoinToken::random(tls::fingerprint(&pem)?);
    let expires_at = Timestamp::now().checked_add(i64::from(ttl_hours).hours())?;
    let secret = token.to_secret(group, &grant, description, expires_at);
    secrets.create(&PostParams::default(), &secret).await.context("failed to create the token")?;
    terminal::note(format!("created {name} token {} (expires {expires_at:.0}): it {description}", token.id));
    if kind == TokenKind::Server {
        terminal::hint(
            "to join a worker node, use `coracle join-token create` with `--device` or `--agent` instead",
        );
    }
    println!("{token}");
    Ok(())
}

async fn list(secrets: &Api<Secret>) -> Result<()> {
    let selector = ListParams::default().fields(&format!("type={SECRET_TYPE}"));
    println!("{:<8} {:<22} {:<40} NODES", "ID", "EXPIRES", "GROUPS");
    for secret in secrets.list(&selector).await?.items {
        let field = |name: &str| {
            let value = secret.data.as_ref()?.get(name)?;
            Some(String::from_utf8_lossy(&value.0).into_owned())
        };
        let [id, expires, groups] =
            ["token-id", "expiration", "auth-extra-groups"].map(|name| field(name).unwrap_or_default());
        let line = format!("{id:<8} {expires:<22} {groups:<40} {}", describe(&NodeGrant::from_fields(field)));
        println!("{}", line.trim_end());
    }
    Ok(())
}

/// Summarizes a grant, such as `device labels:fleet=a namespaces:shop max-nodes:50`.
fn describe(grant: &NodeGrant) -> String {
    let mut parts = Vec::new();
    if grant.is_device {
        parts.push("device".to_owned());
    }
    if !grant.labels.is_empty() {
        let labels: Vec<String> = grant.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        parts.push(format!("labels:{}", labels.join(",")));
    }
    if !grant.namespaces.is_empty() {
        parts.push(format!("namespaces:{}", grant.namespaces.join(",")));
    }
    if let Some(limit) = grant.nodes_max {
        parts.push(format!("max-nodes:{limit}"));
    }
    parts.join(" ")
}
