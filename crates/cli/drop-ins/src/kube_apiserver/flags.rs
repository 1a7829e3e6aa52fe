//! The supported kube-apiserver flags and their translation into server settings. Defaults match
//! kube-apiserver's, except that the address is loopback.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::builder::BoolishValueParser;
use clap::{Parser, ValueEnum};
use coracle_api::{ServedApis, Version};
use coracle_apiserver::config::{Limits, ServiceRanges};
use coracle_cli_support::logs;
use coracle_cli_support::security::SecurityArgs;
use coracle_hint::WithHint as _;
use coracle_server::{Datastore, Overrides, parse_authentication};
use jiff::SignedDuration;

use super::authentication::{self, OidcFlags};
use super::unsupported::Unsupported;
use super::{admission, feature_gates, read, runtime_config};
use crate::emulated_version::{self, OVERRIDE};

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
    /// Start even if flags, admission plugins or feature gates that would change the API's behavior are not
    /// implemented. They are then ignored.
    #[arg(long, env = "CORACLE_ALLOW_UNSUPPORTED", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_value = "false", default_missing_value = "true", value_parser = BoolishValueParser::new())]
    allow_unsupported: Option<bool>,
    /// Built-in APIs to enable or disable, e.g. `autoscaling/v2=false` or `batch/v1/cronjobs=false`.
    #[arg(long, value_name = "KEY=BOOL,...", value_delimiter = ',')]
    runtime_config: Vec<String>,
    /// Feature gates. Only features that Coracle implements can be enabled.
    #[arg(long, value_name = "NAME=BOOL,...", value_delimiter = ',')]
    feature_gates: Vec<String>,
    /// Admission plugins to enable in addition to the defaults, e.g. NodeRestriction.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// Admission plugins to disable.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// Range to allocate Service cluster IPs from, or an IPv4 and an IPv6 range for dual-stack Services.
    #[arg(long, value_name = "CIDR[,CIDR]", default_value = "10.0.0.0/24")]
    service_cluster_ip_range: ServiceRanges,
    /// Port range for NodePort Services.
    #[arg(long, value_name = "FIRST-LAST", default_value = "30000-32767", value_parser = port_range)]
    service_node_port_range: RangeInclusive<u16>,
    /// Kubernetes version to report, and whose APIs and fields to serve [default: `CORACLE_EMULATED_VERSION`, or the latest].
    #[arg(long, value_name = "VERSION")]
    emulated_version: Option<Version>,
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

    /// Converts the remaining flags to overrides for a server without controllers or nodes. Fails on
    /// unsupported settings, including those already in `unsupported`.
    pub(super) fn overrides(&self, mut unsupported: Unsupported) -> Result<Overrides> {
        let overrides = self.supported_overrides(&mut unsupported)?;
        unsupported.check(self.allow_unsupported == Some(true))?;
        Ok(overrides)
    }

    /// Like [`Self::overrides`], but only records the unsupported settings.
    pub(super) fn supported_overrides(&self, unsupported: &mut Unsupported) -> Result<Overrides> {
        if self.authorization_config.is_some() {
            bail!(
                anyhow!("--authorization-config is not supported").hint("use --authorization-mode instead")
            );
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
        let mut served_apis = ServedApis::new(self.emulated_version()?);
        runtime_config::apply(&self.runtime_config, &mut served_apis, unsupported)?;
        feature_gates::apply(&self.feature_gates, &mut served_apis, unsupported)?;
        let enable = &self.enable_admission_plugins;
        let disable = &self.disable_admission_plugins;
        let disabled_admission_plugins = admission::disabled_plugins(enable, disable, unsupported)?;
        Ok(Overrides {
            controllers: coracle_controllers::Selection::default(),
            has_nodes: false,
            has_apps: false,
            cluster_cidr: None,
            service_cidr: None,
            service_ranges: Some(self.service_cluster_ip_range),
            node_ports: self.service_node_port_range.clone(),
            served_apis,
            event_ttl_s: self.event_ttl.as_secs().max(1),
            disabled_admission_plugins,
            always_allow,
            simulated_services: Default::default(),
            limits: self.limits()?,
            client_ca_pem: self.client_ca_file.as_deref().map(read).transpose()?.unwrap_or_default(),
            authentication: Some(parse_authentication(&merged)?),
        })
    }

    /// The environment variable lets a test matrix select the version without changing the test's code. It also
    /// overrides the version that the assets were installed as.
    fn emulated_version(&self) -> Result<Version> {
        if let Some(version) = self.emulated_version {
            return Ok(version);
        }
        match emulated_version::from_env()? {
            Some(version) => Ok(version),
            None => installed_version(Path::new(&std::env::args_os().next().unwrap_or_default())),
        }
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

/// The version that a suite asked for, if `program` is in a directory of setup-envtest, such as `1.34.0-linux-amd64`.
fn installed_version(program: &Path) -> Result<Version> {
    let dir = program.parent().and_then(|dir| dir.file_name()?.to_str()).unwrap_or_default();
    match dir.split('-').collect::<Vec<_>>()[..] {
        [release, .., "linux" | "darwin", _] if release.starts_with("1.") => release
            .parse::<Version>()
            .with_context(|| format!("unsupported version of the envtest assets in {dir}"))
            .hint(format!("to test another version instead, set {OVERRIDE}")),
        _ => Ok(Version::default()),
    }
}

/// `30000-32767`, or `30000+2767`.
fn port_range(text: &str) -> Result<RangeInclusive<u16>> {
    let (first, second) = text.split_once(['-', '+']).unwrap_or((text, text));
    let first: u16 = first.parse()?;
    let second: u16 = second.parse()?;
    let last = if text.contains('+') { first.checked_add(second) } else { Some(second) };
    Ok(first..=last.filter(|last| first <= *last).context("expected a port range such as 30000-32767")?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::ignored::IGNORED;
    use super::super::unsupported::FLAGS;
    use super::*;

    fn overrides(line: &str) -> Result<Overrides> {
        Flags::try_parse_from(format!("kube-apiserver --etcd-servers=http://e {line}").split_whitespace())?
            .overrides(Unsupported::default())
    }

    #[test]
    fn no_flag_is_both_used_and_ignored() {
        Flags::command().debug_assert();
        let command = Flags::command();
        let lists = [IGNORED.switches, IGNORED.with_value, FLAGS.switches, FLAGS.with_value];
        for name in lists.into_iter().flat_map(str::split_whitespace) {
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
        assert_eq!(parsed.service_ranges.unwrap().to_string(), "fd00::/108,10.96.0.0/12");
        assert_eq!((parsed.node_ports, parsed.event_ttl_s), (20_000..=20_010, 5400));
        assert_eq!((parsed.limits.request_timeout.as_millis(), parsed.limits.requests_in_flight), (500, 205));
        assert_eq!(parsed.disabled_admission_plugins[..3], ["ServiceAccount", "Priority", "PodSecurity"]);
    }

    #[test]
    fn assets_directory_selects_the_version() {
        let version = |dir: &str| installed_version(&Path::new(dir).join("kube-apiserver")).ok();
        assert_eq!(version("bin/k8s/1.34.1-linux-amd64"), Some(Version::v1(34)));
        assert_eq!(version("bin/k8s/1.25.0-darwin-arm64"), None);
        assert_eq!(version("assets"), Some(Version::CURRENT));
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
