//! The supported kube-apiserver flags and their translation into server settings. Defaults match
//! kube-apiserver's, except that the address is loopback.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::builder::BoolishValueParser;
use clap::{Parser, ValueEnum};
use coracle_apiserver::config::{Limits, admission_plugins};
use coracle_server::{Datastore, Overrides, parse_authentication};
use ipnet::{IpNet, Ipv4Net};
use jiff::SignedDuration;

use super::authentication::{self, OidcFlags};
use super::read;
use crate::cli::SecurityArgs;
use crate::process::logs;

/// Enabled by default in Coracle, but opt-in in kube-apiserver.
const NODE_RESTRICTION: &str = "NodeRestriction";
/// The in-flight limit used for "unlimited"; the connection limit is reached first.
const IN_FLIGHT_UNLIMITED: usize = 1_000_000;

/// Coracle's drop-in replacement for kube-apiserver, for envtest.
///
/// To run controllers, set `CORACLE_CONTROLLERS` to `*` or a list such as `garbage-collector,namespace`.
/// To run pods, set `CORACLE_NODES` to the number of nodes.
#[derive(Debug, Parser)]
#[command(name = "kube-apiserver", display_name = "Kubernetes", version = coracle_api::VERSION)]
pub(super) struct Flags {
    /// IP address that the API server listens on.
    #[arg(long, value_name = "ADDRESS", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub(super) bind_address: IpAddr,
    /// HTTPS port of the API server; 0 picks a free port.
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    pub(super) secure_port: u16,
    /// Directory containing `apiserver.crt` and `apiserver.key`, which are generated if missing.
    #[arg(long, value_name = "DIR", default_value = "/var/run/kubernetes")]
    pub(super) cert_dir: PathBuf,
    /// Serving certificate (PEM); overrides `--cert-dir`.
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub(super) tls_cert_file: Option<PathBuf>,
    /// Private key (PEM) for `--tls-cert-file`.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub(super) tls_private_key_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying client certificates.
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// URLs of the etcd servers. Keys are stored under the prefix `/coracle`.
    #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
    etcd_servers: Vec<String>,
    /// CA certificates (PEM) for verifying etcd.
    #[arg(long, value_name = "FILE")]
    etcd_cafile: Option<PathBuf>,
    /// Client certificate (PEM) for etcd.
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    etcd_certfile: Option<PathBuf>,
    /// Client private key (PEM) for etcd.
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    etcd_keyfile: Option<PathBuf>,
    /// Authorization modes; must include RBAC or AlwaysAllow.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', default_value = "AlwaysAllow")]
    authorization_mode: Vec<Mode>,
    /// Not supported; use `--authorization-mode` instead.
    #[arg(long, value_name = "FILE")]
    authorization_config: Option<PathBuf>,
    /// Treat unauthenticated requests as `system:anonymous`. Health endpoints are always open.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new())]
    anonymous_auth: Option<bool>,
    /// Allow privileged containers. They are always allowed, so `false` is ignored.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new())]
    pub(super) allow_privileged: Option<bool>,
    /// Admission plugins to enable in addition to the defaults, e.g. NodeRestriction.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// Admission plugins to disable.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// Range to allocate Service cluster IPs from. Only the IPv4 range of a dual-stack pair is used.
    #[arg(long, value_name = "CIDR", default_value = "10.0.0.0/24", value_parser = ipv4_range)]
    service_cluster_ip_range: Ipv4Net,
    /// Port range for NodePort Services.
    #[arg(long, value_name = "FIRST-LAST", default_value = "30000-32767", value_parser = port_range)]
    service_node_port_range: RangeInclusive<u16>,
    /// How long to retain Events.
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    event_ttl: SignedDuration,
    /// Timeout for requests other than watches.
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    request_timeout: SignedDuration,
    /// Added to `--max-mutating-requests-inflight` to set the total concurrency limit.
    #[arg(long, value_name = "N", default_value_t = 400)]
    max_requests_inflight: u32,
    /// Added to `--max-requests-inflight` to set the total concurrency limit.
    #[arg(long, value_name = "N", default_value_t = 200)]
    max_mutating_requests_inflight: u32,
    /// Maximum number of concurrent streams per HTTP/2 connection; 0 uses the built-in limit.
    #[arg(long, value_name = "N", default_value_t = 0)]
    http2_max_streams_per_connection: u32,
    /// Log verbosity: 1 to 3 for info, 4 or higher for debug.
    #[arg(short, long = "v", value_name = "LEVEL", default_value_t = 0)]
    verbosity: u8,
    /// Log format.
    #[arg(long, value_enum, default_value = "text")]
    logging_format: logs::Format,
    #[command(flatten)]
    oidc: OidcFlags,
    #[command(flatten)]
    security: SecurityArgs,
}

/// The supported authorization modes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
enum Mode {
    AlwaysAllow,
    Node,
    #[value(name = "RBAC")]
    Rbac,
    Webhook,
}

impl Flags {
    /// Initializes logging from the flags.
    pub(super) fn start_logging(&self) {
        logs::init(if self.verbosity >= 4 { 2 } else { self.verbosity.min(1) }, self.logging_format);
    }

    /// The etcd connection settings.
    pub(super) fn datastore(&self) -> Datastore {
        Datastore {
            endpoints: self.etcd_servers.clone(),
            ca_file: self.etcd_cafile.clone(),
            cert_file: self.etcd_certfile.clone(),
            key_file: self.etcd_keyfile.clone(),
        }
    }

    /// Validates and returns the flags shared with `coracle server`.
    pub(super) fn security(&self) -> Result<SecurityArgs> {
        ensure!(
            self.authorization_mode.contains(&Mode::Webhook)
                == self.security.authorization_webhook_config_file.is_some(),
            "--authorization-mode=Webhook and --authorization-webhook-config-file must be used together"
        );
        Ok(self.security.clone())
    }

    /// Converts the remaining flags to overrides for a server without controllers or nodes.
    pub(super) fn overrides(&self) -> Result<Overrides> {
        if self.authorization_config.is_some() {
            bail!("--authorization-config is not supported\nhint: use --authorization-mode instead");
        }
        let always_allow = self.authorization_mode.contains(&Mode::AlwaysAllow);
        ensure!(
            always_allow || self.authorization_mode.contains(&Mode::Rbac),
            "--authorization-mode must include RBAC or AlwaysAllow"
        );
        // With `AlwaysAllow`, anonymous access would make anyone who reaches the port an administrator.
        let allows_anonymous = self.anonymous_auth != Some(false) && !always_allow;
        let configured = self.security.authentication_config.as_deref().map(read).transpose()?;
        let merged = authentication::configuration(configured.as_deref(), &self.oidc, allows_anonymous)?;
        Ok(Overrides {
            controllers: coracle_controllers::Selection::default(),
            has_nodes: false,
            service_cidr: self.service_cluster_ip_range,
            node_ports: self.service_node_port_range.clone(),
            event_ttl_s: self.event_ttl.as_secs().max(1),
            disabled_admission_plugins: self.disabled_admission_plugins(),
            always_allow,
            limits: self.limits()?,
            client_ca_pem: self.client_ca_file.as_deref().map(read).transpose()?.unwrap_or_default(),
            authentication: Some(parse_authentication(&merged)?),
        })
    }

    fn disabled_admission_plugins(&self) -> Vec<String> {
        let (enabled, mut disabled) =
            (&self.enable_admission_plugins, self.disable_admission_plugins.clone());
        let known = admission_plugins();
        let named = enabled.iter().chain(&disabled).map(String::as_str);
        let missing: Vec<&str> = named.filter(|name| !name.is_empty() && !known.contains(name)).collect();
        if !missing.is_empty() {
            tracing::warn!("ignoring unsupported admission plugins: {}", missing.join(", "));
        }
        if !enabled.iter().any(|name| name == NODE_RESTRICTION) {
            disabled.push(NODE_RESTRICTION.to_owned());
        }
        disabled
    }

    fn limits(&self) -> Result<Limits> {
        let mut limits = Limits {
            request_timeout: self.request_timeout.try_into().context("invalid --request-timeout")?,
            requests_in_flight: match (self.max_requests_inflight, self.max_mutating_requests_inflight) {
                (0, 0) => IN_FLIGHT_UNLIMITED,
                (reads, writes) => reads.saturating_add(writes) as usize,
            },
            ..Limits::default()
        };
        if self.http2_max_streams_per_connection > 0 {
            limits.streams_per_connection = self.http2_max_streams_per_connection;
        }
        Ok(limits)
    }
}

fn ipv4_range(ranges: &str) -> Result<Ipv4Net> {
    for range in ranges.split(',') {
        if let IpNet::V4(range) = range.parse()? {
            return Ok(range.trunc());
        }
    }
    bail!("IPv6 cluster IPs are not supported")
}

/// `30000-32767`, or `30000+2767`.
fn port_range(text: &str) -> Result<RangeInclusive<u16>> {
    let (first, second) = text.split_once(['-', '+']).unwrap_or((text, text));
    let (first, second): (u16, u16) = (first.parse()?, second.parse()?);
    let last = if text.contains('+') { first.checked_add(second) } else { Some(second) };
    Ok(first..=last.filter(|last| first <= *last).context("expected a port range such as 30000-32767")?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::ignored::IGNORED;
    use super::*;

    fn overrides(line: &str) -> Result<Overrides> {
        Flags::try_parse_from(format!("kube-apiserver --etcd-servers=http://e {line}").split_whitespace())?
            .overrides()
    }

    #[test]
    fn no_flag_is_both_used_and_ignored() {
        Flags::command().debug_assert();
        let command = Flags::command();
        for name in IGNORED.switches.split_whitespace().chain(IGNORED.with_value.split_whitespace()) {
            assert!(command.get_arguments().all(|flag| flag.get_long() != Some(name)), "{name}");
        }
    }

    #[test]
    fn parses_kube_apiserver_value_formats() {
        let parsed = overrides(
            "--service-cluster-ip-range=fd00::/108,10.96.0.1/12 --service-node-port-range 20000+10 --event-ttl=1h30m0s \
             --request-timeout=500ms --max-requests-inflight=5 -v=4 --enable-admission-plugins=NodeRestriction \
             --disable-admission-plugins=ServiceAccount --disable-admission-plugins=Priority,PodSecurity",
        )
        .unwrap();
        assert_eq!(parsed.service_cidr.to_string(), "10.96.0.0/12");
        assert_eq!((parsed.node_ports, parsed.event_ttl_s), (20_000..=20_010, 5400));
        assert_eq!((parsed.limits.request_timeout.as_millis(), parsed.limits.requests_in_flight), (500, 205));
        assert_eq!(parsed.disabled_admission_plugins, ["ServiceAccount", "Priority", "PodSecurity"]);
        assert_eq!(overrides("").unwrap().disabled_admission_plugins, [NODE_RESTRICTION]);
    }

    #[test]
    fn rejects_unsupported_authorization_modes() {
        assert!(overrides("").unwrap().always_allow);
        assert!(!overrides("--authorization-mode=Node,RBAC").unwrap().always_allow);
        for line in ["--authorization-mode=ABAC", "--authorization-mode=Node", "--authorization-config=f"] {
            assert!(overrides(line).is_err(), "{line}");
        }
    }
}
