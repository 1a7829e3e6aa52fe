//! A drop-in `etcd` for envtest: a standalone single-member store on loopback, without TLS.

use std::ffi::OsString;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Parser;
use clap::builder::BoolishValueParser;
use coracle_cli_support::logs;
use coracle_store::{EmbeddedConfig, Storage, etcd};

use super::flags::IgnoredFlags;
use super::shutdown_signal_or_orphaned;
use crate::Cli;

/// Tuning flags and peer flags, which a single member does not need. TLS flags are rejected instead, so that
/// a request for TLS is never silently ignored.
const IGNORED: IgnoredFlags = IgnoredFlags {
    switches: "debug enable-grpc-gateway enable-pprof enable-v2 pre-vote",
    with_value: "auto-compaction-mode auto-compaction-retention backend-batch-interval backend-batch-limit
        election-timeout experimental-watch-progress-notify-interval feature-gates heartbeat-interval
        initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token
        listen-peer-urls log-format log-level log-outputs logger max-request-bytes max-snapshots max-txn-ops max-wals
        metrics snapshot-count watch-progress-notify-interval",
};

/// Coracle's drop-in replacement for etcd, for envtest.
#[derive(Debug, Parser)]
#[command(name = "etcd", version = concat!("(Coracle) ", env!("CARGO_PKG_VERSION")))]
struct Flags {
    /// Name of this member.
    #[arg(long, default_value = "default")]
    name: String,
    /// Path to the data directory.
    #[arg(long, value_name = "DIR", default_value = "default.etcd")]
    data_dir: PathBuf,
    /// URL to listen on for client traffic; must be a single `http://` loopback URL.
    #[arg(long, value_name = "URL", default_value = "http://localhost:2379", value_parser = address)]
    listen_client_urls: SocketAddr,
    /// Additional URL to serve `/metrics` on; must be a single `http://` URL.
    #[arg(long, value_name = "URL", value_parser = address)]
    listen_metrics_urls: Option<SocketAddr>,
    /// Client URLs to advertise in the member list.
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    advertise_client_urls: Vec<String>,
    /// Reject writes once the datastore exceeds this size; 0 means unlimited.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    quota_backend_bytes: u64,
    /// Disable fsync. Data can be lost if the machine crashes.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new())]
    unsafe_no_fsync: Option<bool>,
}

pub(super) fn run(arguments: &[OsString], cli: &dyn Cli) -> Result<()> {
    let stop = shutdown_signal_or_orphaned();
    let (flags, ignored) = IGNORED.parse(arguments);
    logs::init(0, logs::Format::Text);
    ignored.log();
    serve(flags, stop, cli)
}

fn serve(flags: Flags, shutdown: impl Future<Output = Result<()>>, cli: &dyn Cli) -> Result<()> {
    let storage = if flags.unsafe_no_fsync == Some(true) { Storage::Unsynced } else { Storage::Dir };
    let mut config = EmbeddedConfig::new(storage(flags.data_dir.join("store")));
    config.name = flags.name;
    config.client_urls.clone_from(&flags.advertise_client_urls);
    config.quota_bytes = flags.quota_backend_bytes;
    let api = etcd::Config {
        listen: flags.listen_client_urls,
        tls: None,
        client_urls: flags.advertise_client_urls,
    };
    cli.run_store(Box::pin(shutdown), config, api, flags.listen_metrics_urls)
}

/// Resolves a URL to a socket address, preferring IPv4 as etcd does.
fn address(url: &str) -> Result<SocketAddr> {
    let host = url
        .strip_prefix("http://")
        .filter(|host| !host.contains(','))
        .context("expected a single http:// URL")?;
    let addresses = host.trim_end_matches('/').to_socket_addrs()?;
    addresses.min_by_key(SocketAddr::is_ipv6).context("the host name did not resolve to an IP address")
}
