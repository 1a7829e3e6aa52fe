//! `coracle agent install`. The agent joins on its first start, so installing needs no network.

use std::fs;

use anyhow::{Result, anyhow, ensure};
use clap::{ArgMatches, Args as _};
use coracle_hint::WithHint as _;

use super::{Installation, Service};
use crate::cli::{Agent, AgentInstallArgs};
use crate::commands::token_kind::TokenKind;

pub(in crate::commands) fn run(arguments: &AgentInstallArgs, matches: &ArgMatches) -> Result<()> {
    let agent = &arguments.agent;
    // The service would fail to start with invalid flags.
    agent.runtime.isolation(false)?;
    agent.check_autonomy()?;
    let service = Service {
        role: "agent",
        command: Agent::augment_args(clap::Command::new("agent")),
        config: agent.config.config.as_deref(),
        data_dir: &agent.dir.data_dir,
        token: agent.token.as_deref(),
        kubeconfig: agent.kubeconfig.as_deref(),
        backup_dir: None,
        inherited_prefixes: &["OTEL_"],
        node: &agent.node,
    };
    let installation = Installation::new(service, &arguments.service, matches)?;

    let can_join = agent.kubeconfig.is_some() || (agent.token.is_some() && !agent.server.is_empty());
    let data_dir = installation.rooted(&installation.data_dir);
    ensure!(
        can_join || fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some()),
        anyhow!("this node has not joined a cluster")
            .hint(["pass --server and --token, or --kubeconfig", coracle_bootstrap::token::NODE_TOKEN_HINT])
    );
    if let Some(token) = &agent.token {
        TokenKind::Agent.parse(token)?;
    }
    installation.run()
}
