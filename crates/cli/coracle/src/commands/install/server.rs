//! `coracle up install`.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use clap::{ArgMatches, Args as _};
use coracle_hint::WithHint as _;

use super::{Installation, Service};
use crate::cli::{Up, UpInstallArgs};
use crate::commands::token_kind::TokenKind;
use crate::commands::{domain, remote_access};

pub(in crate::commands) async fn run(arguments: &UpInstallArgs, matches: &ArgMatches) -> Result<()> {
    let up = &arguments.up;
    validate(up)?;
    let destination = up.backups.backup_destination.as_deref();
    let backup_dir = destination.filter(|location| !location.starts_with("s3://")).map(Path::new);
    ensure!(
        backup_dir.is_none_or(Path::is_absolute),
        "invalid --backup-destination: expected an absolute path"
    );

    let service = Service {
        role: "server",
        command: Up::augment_args(clap::Command::new("up")),
        config: up.config.config.as_deref(),
        data_dir: &up.dir.data_dir,
        token: up.membership.token.as_deref(),
        kubeconfig: None,
        backup_dir,
        inherited_prefixes: &["OTEL_", "AWS_"],
        node: &up.node,
    };
    let installation = Installation::new(service, &arguments.service, matches)?;
    // A running service holds the ports itself.
    if arguments.service.root.is_none() && !installation.is_running() {
        remote_access::check_ports(up)?;
    }
    installation.run()?;

    let Some(domain) = &up.acme.domain else { return Ok(()) };
    domain::check_dns(domain).await;

    let sudo = if installation.is_system { "sudo " } else { "" };
    let data_dir = installation.data_dir.display();
    let create = format!("{sudo}coracle admin token create NAME --role deploy --data-dir {data_dir}");
    println!("{}", remote_access::login_steps(&create, &format!("https://{}", domain.api_host())));
    Ok(())
}

/// Rejects flags with which the service would fail to start, or lose data at each restart.
fn validate(up: &Up) -> Result<()> {
    ensure!(
        !up.ephemeral && !up.exit_with_stdin && !up.membership.cluster_reset,
        anyhow!("a service cannot use --ephemeral, --exit-with-stdin or --cluster-reset")
            .hint("stop the service, and run `coracle up` with that flag once")
    );
    remote_access::validate(up)?;
    up.runtime.isolation(false)?;
    up.acme.config()?;
    up.backups.config(&up.dir.data_dir)?;
    if let Some(token) = &up.membership.token {
        TokenKind::Server.parse(token)?;
    }
    Ok(())
}
