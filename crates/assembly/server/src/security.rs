//! Translates the kube-apiserver security flags into API server settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use coracle_apiserver::Config;
use coracle_apiserver::config::{
    AuditConfig, AuditPolicy, Authentication, AuthenticationConfiguration, ConfigFile, Encryption, LogConfig,
    TOKEN_ISSUER,
};
use coracle_pki::tokens::{Signer, Verifier};
use coracle_pki::{Keys, Pki, SecurityConfig};

const MEGABYTE: u64 = 1024 * 1024;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Applies the flags to `config`. `shares_store` is whether other servers, with their own keys, write to
/// the same store.
///
/// # Errors
/// If a file cannot be read or is invalid.
pub(crate) fn apply(
    flags: &SecurityConfig,
    config: &mut Config,
    pki: &Pki,
    shares_store: bool,
) -> Result<()> {
    if let Some(max) = flags.max_connections_per_client {
        config.limits.connections_per_client = max;
    }
    let configuration = text(flags.authentication_config.as_ref())?;
    config.authentication = Authentication {
        tokens: text(flags.token_auth_file.as_ref())?,
        configuration: configuration.as_deref().map(parse_authentication).transpose()?,
        webhook: file(flags.authentication_token_webhook_config_file.as_ref())?,
        sessions: None,
    };
    config.authorization_webhook = file(flags.authorization_webhook_config_file.as_ref())?;
    if let (Some(policy), Some(path)) = (&flags.audit_policy_file, &flags.audit_log_path) {
        let log = LogConfig {
            path: path.clone(),
            max_bytes: flags.audit_log_maxsize.saturating_mul(MEGABYTE),
            max_backups: flags.audit_log_maxbackup,
            max_age: DAY.saturating_mul(u32::try_from(flags.audit_log_maxage).unwrap_or(u32::MAX)),
        };
        let policy = AuditPolicy::parse(&read(policy)?).context("invalid audit policy")?;
        config.audit = Some(AuditConfig { policy, log });
    }
    let configured = text(flags.encryption_provider_config.as_ref())?;
    let own = pki.encryption_config().filter(|_| !shares_store).map(str::to_owned);
    if let Some(encryption) = configured.or(own) {
        config.encryption = Encryption::parse(&encryption)
            .map_err(|error| anyhow!("invalid encryption configuration: {error}"))?;
    }
    apply_tokens(flags, config, &pki.export_keys())
}

/// Configures ServiceAccount token signing and verification.
fn apply_tokens(flags: &SecurityConfig, config: &mut Config, keys: &Keys) -> Result<()> {
    let issuer = flags.service_account_issuer.as_deref().unwrap_or(TOKEN_ISSUER);
    let signing = text(flags.service_account_signing_key_file.as_ref())?;
    let extra = flags.service_account_key_files.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
    let signing = signing.as_ref().unwrap_or(&keys.token_key);
    // A generated key that has been replaced is trusted only if a flag names it, so that it can be retired.
    let mut trusted = vec![signing.as_str()];
    trusted.extend(extra.iter().map(String::as_str));
    config.token_signer = Signer::new(signing, issuer).context("invalid ServiceAccount signing key")?;
    config.token_verifier =
        Verifier::new(trusted, issuer).context("invalid ServiceAccount verification key")?;
    Ok(())
}

/// Parses an `AuthenticationConfiguration` from YAML or JSON.
pub fn parse_authentication(text: &str) -> Result<AuthenticationConfiguration> {
    AuthenticationConfiguration::parse(text).context("invalid authentication configuration")
}

fn read(path: &Path) -> Result<String> {
    coracle_util::text::read(path).with_context(|| format!("failed to read {}", path.display()))
}

fn text(path: Option<&PathBuf>) -> Result<Option<String>> {
    path.map(|path| read(path)).transpose()
}

fn file(path: Option<&PathBuf>) -> Result<Option<ConfigFile>> {
    let directory = |path: &Path| path.parent().map(Path::to_owned).unwrap_or_default();
    path.map(|path| Ok(ConfigFile { text: read(path)?, directory: directory(path) })).transpose()
}
