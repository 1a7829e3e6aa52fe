//! `coracle server store`, the standalone store, and `coracle admin store`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_bootstrap::renewal::CertRenewer;
use coracle_hint::WithHint as _;
use coracle_metrics::Registry;
use coracle_pki::{Pki, tls};
use coracle_server::etcd::{StandaloneStore, api_config, member_config};
use coracle_server::membership::PATH;
use coracle_store::{AutoCompaction, EmbeddedConfig, etcd};
use coracle_util::datadir::create_private_dir;
use coracle_util::host::host_name;
use coracle_util::tasks::Tasks;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::lifecycle::Foreground;
use super::shutdown_signal;
use super::target::Target;
use crate::cli::{AutoCompactionMode, ClusterArgs, MemberCommand, StoreArgs, StoreCommand, StoreRun};
use crate::terminal;

pub(super) async fn run(arguments: StoreArgs) -> Result<()> {
    let data_dir = &arguments.dir.data_dir;
    match arguments.command {
        StoreCommand::Member { kubeconfig, command } => {
            members(&ClusterArgs { kubeconfig, dir: arguments.dir }, command).await
        }
        StoreCommand::Credential { out, overwrite } => write_credential(data_dir, &out, overwrite),
    }
}

/// The store and its etcd API, in the foreground.
pub(super) async fn serve(arguments: StoreRun) -> Result<()> {
    let dir = super::migration::open_standalone(&arguments.dir.data_dir)?;
    coracle_backup::check_not_restoring(dir.path())?;
    let pki = Arc::new(Pki::load_or_create(Some(&dir.path().join("pki")))?);
    let mut config = member_config(dir.path())?;
    config.name = host_name();
    config.client_urls = arguments.etcd_listen.url().into_iter().collect();
    config.quota_bytes = arguments.quota_backend_bytes;
    config.auto_compaction = auto_compaction(&arguments)?;
    let mut renewals = CertRenewer::default();
    let api = api_config(&pki, arguments.etcd_listen, &mut renewals)?;
    run_until(shutdown_signal(), config, api, renewals, arguments.metrics.metrics_bind_address).await
}

/// Runs a standalone store until `shutdown`, and serves its metrics at `metrics_address`.
pub(super) async fn run_until(
    shutdown: impl Future<Output = Result<()>>,
    config: EmbeddedConfig,
    api: etcd::Config,
    renewals: CertRenewer,
    metrics_address: Option<SocketAddr>,
) -> Result<()> {
    // The listener is aborted when `tasks` is dropped.
    let registry = Registry::default();
    let mut tasks = Tasks::default();
    if let Some(address) = metrics_address {
        super::metrics::serve(address, registry.clone(), &mut tasks, &CancellationToken::new()).await?;
    }
    let scheme = if api.tls.is_some() { "https" } else { "http" };
    let on_ready = |store: &StandaloneStore| {
        println!("etcd API: {scheme}://{}", store.local_addr());
        Ok(async move { Err(tasks.first_exit().await.into()) })
    };
    Foreground::until(shutdown).run(StandaloneStore::start(config, api, renewals, &registry), on_ready).await
}

fn auto_compaction(arguments: &StoreRun) -> Result<Option<AutoCompaction>> {
    let Some(retention) = &arguments.auto_compaction_retention else { return Ok(None) };
    let context = || format!("invalid --auto-compaction-retention {retention:?}");
    Ok(Some(match arguments.auto_compaction_mode {
        AutoCompactionMode::Revision => AutoCompaction::Revisions(retention.parse().with_context(context)?),
        AutoCompactionMode::Periodic => AutoCompaction::Period(period(retention).with_context(context)?),
    }))
}

/// Parses an etcd retention period; a bare number means hours.
fn period(text: &str) -> Result<std::time::Duration> {
    let (number, seconds) = match text.strip_suffix(['h', 'm', 's']) {
        None => (text, 3600),
        Some(number) if text.ends_with('h') => (number, 3600),
        Some(number) if text.ends_with('m') => (number, 60),
        Some(number) => (number, 1),
    };
    let number: u32 =
        number.parse().context("expected a number of hours, or a duration such as 2h, 5m or 10s")?;
    if number == 0 {
        bail!("retention must be greater than zero");
    }
    Ok(std::time::Duration::from_secs(u64::from(number) * seconds))
}

async fn members(cluster: &ClusterArgs, command: MemberCommand) -> Result<()> {
    let target = Target::resolve(cluster)?;
    let client = match command {
        MemberCommand::List => target.check("store").await?,
        MemberCommand::Remove { .. } => target.announce("store").await?,
    };
    match command {
        MemberCommand::List => {
            let response: Value = client.request(http::Request::get(PATH).body(Vec::new())?).await?;
            println!("{:<18} {:<8} {:<20} {:<22} {:<12} LAG", "ID", "ROLE", "NAME", "PEER ADDRESS", "HEALTH");
            for member in response["members"].as_array().into_iter().flatten() {
                let text = |name: &str| member[name].as_str().filter(|text| !text.is_empty()).unwrap_or("-");
                let id = text("memberId");
                let role = text("role");
                let name = text("name");
                let address = text("peerAddress");
                let health = member["health"].as_str().unwrap_or("unknown");
                let lag = member["lag"].as_u64().map_or_else(|| "-".to_owned(), |lag| lag.to_string());
                println!("{id:<18} {role:<8} {name:<20} {address:<22} {health:<12} {lag}");
                if let Some(problem) = member["problem"].as_str() {
                    terminal::warning(format!("server {name}: {problem}"));
                }
            }
            Ok(())
        }
        MemberCommand::Remove { id } => {
            let body = serde_json::to_vec(&json!({ "memberId": id }))?;
            let request = http::Request::delete(PATH)
                .header(http::header::CONTENT_TYPE, "application/json")
                .body(body)?;
            let _: Value = client.request(request).await?;
            Ok(())
        }
    }
}

/// Writes etcd client credentials: `ca.crt`, `client.crt` and `client.key`.
fn write_credential(data_dir: &Path, out: &Path, overwrite: bool) -> Result<()> {
    let pki_dir = data_dir.join("pki");
    if !pki_dir.join("peer-ca.key").is_file() {
        bail!(
            anyhow!("no CA key found in {}", pki_dir.display())
                .hint("run this command on a server of a cluster that is not ephemeral")
        );
    }
    tls::install();
    let pki = Pki::load_or_create(Some(&pki_dir))?;
    let credential = coracle_server::etcd::issue_client_credential(&pki)?;
    create_private_dir(out)?;
    let files = [
        ("ca.crt", pki.peer_ca_pem()),
        ("client.crt", &credential.cert_pem),
        ("client.key", &credential.key_pem),
    ];
    for (name, _) in files {
        super::overwrite::check(&out.join(name), overwrite)?;
    }
    for (name, text) in files {
        let path = out.join(name);
        coracle_util::durable::write(&path, text)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    println!(
        "etcdctl --cacert {0}/ca.crt --cert {0}/client.crt --key {0}/client.key --endpoints https://…",
        out.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_etcd_retention_periods() {
        let seconds = |text: &str| period(text).map(|p| p.as_secs()).ok();
        assert_eq!(seconds("1"), Some(3600));
        assert_eq!(seconds("2h"), Some(7200));
        assert_eq!(seconds("5m"), Some(300));
        assert_eq!(seconds("10s"), Some(10));
        assert_eq!((seconds("0"), seconds("m"), seconds("-1s"), seconds("")), (None, None, None, None));
    }
}
