//! Applies the kube-apiserver flags of a kind config to a whole cluster. Settings without a flag keep their values.

use std::ffi::OsString;

use anyhow::{Result, anyhow, bail};
use clap::{CommandFactory as _, Parser as _};
use coracle_api::Version;
use coracle_apiserver::config::ServiceRanges;
use coracle_cluster::ClusterConfig;
use coracle_pki::SecurityConfig;
use ipnet::IpNet;

use super::flags::Flags;
use super::unsupported::{self, Unsupported};

/// Flags that [`Flags`] parses, but that only a standalone API server can honor.
const STANDALONE: &str = "allow-unsupported authorization-config bind-address cert-dir client-ca-file
    etcd-cafile etcd-certfile etcd-keyfile etcd-servers logging-format max-connections-per-client secure-port
    strict-sni tls-cert-file tls-private-key-file v";

/// Applies flags, which are names and values, to a cluster of `version`. Returns the unsupported settings.
pub(crate) fn apply(
    args: &[(String, String)],
    version: Version,
    cluster: &mut ClusterConfig,
) -> Result<Vec<String>> {
    let has = |prefix: &str| args.iter().any(|(name, _)| name.starts_with(prefix));
    let mut defaults = vec![
        ("emulated-version", version.to_string()),
        ("authorization-mode", "Node,RBAC".to_owned()),
        ("enable-admission-plugins", "NodeRestriction".to_owned()),
    ];
    let configured = cluster.security.authentication_config.as_ref();
    defaults.extend(configured.map(|path| ("authentication-config", path.display().to_string())));
    let defaults = defaults.iter().filter(|(name, _)| !has(name)).map(|(name, value)| (*name, value));
    let all = defaults.chain(args.iter().map(|(name, value)| (name.as_str(), value)));
    let line: Vec<OsString> = all.map(|(name, value)| format!("--{name}={value}").into()).collect();
    let (flags, mut unsupported) = parse(&line)?;

    let new = flags.supported_overrides(&mut unsupported)?;
    let overrides = &mut cluster.overrides;
    overrides.served_apis = new.served_apis;
    overrides.node_ports = new.node_ports;
    overrides.event_ttl_s = new.event_ttl_s;
    overrides.always_allow = new.always_allow;
    overrides.disabled_admission_plugins = new.disabled_admission_plugins;
    if new.always_allow || has("anonymous-auth") || has("oidc-") {
        overrides.authentication = new.authentication;
    }
    if has("request-timeout") || has("max-requests-") || has("max-mutating-") || has("http2-max-") {
        overrides.limits = new.limits;
    }
    if has("service-cluster-ip-range") {
        let Some(IpNet::V4(range)) = new.service_ranges.map(ServiceRanges::primary) else {
            bail!("invalid --service-cluster-ip-range: expected an IPv4 range first");
        };
        overrides.service_cidr = Some(range);
    }
    merge_security(flags.security()?.into(), &mut cluster.security);
    Ok(unsupported.0)
}

/// Parses arguments of the form `--name=value`.
fn parse(line: &[OsString]) -> Result<(Flags, Unsupported)> {
    let (line, given) = unsupported::FLAGS.remove(line);
    let command = Flags::command();
    let mut unsupported = Unsupported::from_flags(&given);
    let mut supported = vec!["kube-apiserver", "--etcd-servers=unused"];
    for argument in line.iter().filter_map(|argument| argument.to_str()) {
        let (name, value) = argument.trim_start_matches('-').split_once('=').unwrap_or_default();
        let is_known = command.get_arguments().any(|flag| flag.get_long() == Some(name));
        if is_known && !STANDALONE.split_whitespace().any(|other| other == name) {
            supported.push(argument);
        } else {
            unsupported.add(name, value);
        }
    }
    let flags = Flags::try_parse_from(supported).map_err(|error| {
        // The remaining paragraphs describe a command that the user did not run.
        let text = error.to_string();
        anyhow!("{}", text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default())
    })?;
    Ok((flags, unsupported))
}

/// Adds the settings in `new` to those from the options of `coracle up`.
fn merge_security(new: SecurityConfig, config: &mut SecurityConfig) {
    if new.audit_log_path.is_some() {
        config.audit_log_maxsize = new.audit_log_maxsize;
        config.audit_log_maxbackup = new.audit_log_maxbackup;
        config.audit_log_maxage = new.audit_log_maxage;
    }
    for (file, path) in [
        (&mut config.authentication_config, new.authentication_config),
        (&mut config.token_auth_file, new.token_auth_file),
        (&mut config.authentication_token_webhook_config_file, new.authentication_token_webhook_config_file),
        (&mut config.authorization_webhook_config_file, new.authorization_webhook_config_file),
        (&mut config.audit_policy_file, new.audit_policy_file),
        (&mut config.audit_log_path, new.audit_log_path),
        (&mut config.encryption_provider_config, new.encryption_provider_config),
        (&mut config.service_account_signing_key_file, new.service_account_signing_key_file),
    ] {
        *file = path.or(file.take());
    }
    config.service_account_issuer = new.service_account_issuer.or(config.service_account_issuer.take());
    config.tls_min_version = new.tls_min_version.or(config.tls_min_version.take());
    config.service_account_key_files.extend(new.service_account_key_files);
    config.tls_cipher_suites.extend(new.tls_cipher_suites);
    config.tls_sans.extend(new.tls_sans);
}
