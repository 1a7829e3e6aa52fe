//! Translates the kube-apiserver security flags into API server settings.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use coracle_apiserver::Config;
use coracle_apiserver::config::{
    AuditConfig, AuditPolicy, Authentication, AuthenticationConfiguration, ConfigFile, Encryption, LogConfig,
    TOKEN_ISSUER,
};
use coracle_pki::tls::TlsPolicy;
use coracle_pki::tokens::{Signer, Verifier};
use coracle_pki::{Keys, Pki};

const MEGABYTE: u64 = 1024 * 1024;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Authentication, authorization, audit and TLS settings, named after kube-apiserver's flags.
#[derive(Debug, Clone, Default)]
pub struct SecurityConfig {
    /// An `AuthenticationConfiguration` file.
    pub authentication_config: Option<PathBuf>,
    /// A static token file.
    pub token_auth_file: Option<PathBuf>,
    /// The kubeconfig of the TokenReview webhook.
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// The kubeconfig of the SubjectAccessReview webhook.
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// The audit policy.
    pub audit_policy_file: Option<PathBuf>,
    /// The audit log; `-` is stdout.
    pub audit_log_path: Option<PathBuf>,
    /// The size in megabytes at which the audit log is rotated.
    pub audit_log_maxsize: u64,
    /// The number of rotated audit logs to retain; 0 retains all.
    pub audit_log_maxbackup: usize,
    /// The number of days to retain rotated audit logs; 0 is unlimited.
    pub audit_log_maxage: u64,
    /// An `EncryptionConfiguration` file that replaces the generated one.
    pub encryption_provider_config: Option<PathBuf>,
    /// The issuer of ServiceAccount tokens.
    pub service_account_issuer: Option<String>,
    /// The key that signs ServiceAccount tokens, instead of the generated one.
    pub service_account_signing_key_file: Option<PathBuf>,
    /// Additional keys that verify ServiceAccount tokens.
    pub service_account_key_files: Vec<PathBuf>,
    /// `VersionTLS12` or `VersionTLS13`.
    pub tls_min_version: Option<String>,
    /// The IANA names of the allowed cipher suites; empty uses the defaults.
    pub tls_cipher_suites: Vec<String>,
    /// Additional names and addresses for the serving certificate.
    pub tls_sans: Vec<String>,
    /// Whether to reject server names that the serving certificate does not cover.
    pub strict_sni: bool,
    /// The connection limit per client address.
    pub max_connections_per_client: Option<u32>,
}

impl SecurityConfig {
    /// The API server's TLS policy.
    pub fn tls(&self) -> TlsPolicy {
        TlsPolicy {
            only_tls13: self.tls_min_version.as_deref() == Some("VersionTLS13"),
            cipher_suites: self.tls_cipher_suites.clone(),
            strict_sni: self.strict_sni,
        }
    }

    /// Applies the flags to `config`. `shares_store` is whether other servers, with their own keys, write to
    /// the same store.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub(crate) fn apply(&self, config: &mut Config, pki: &Pki, shares_store: bool) -> Result<()> {
        if let Some(max) = self.max_connections_per_client {
            config.limits.connections_per_client = max;
        }
        let configuration = text(self.authentication_config.as_ref())?;
        config.authentication = Authentication {
            tokens: text(self.token_auth_file.as_ref())?,
            configuration: configuration.as_deref().map(parse_authentication).transpose()?,
            webhook: file(self.authentication_token_webhook_config_file.as_ref())?,
            sessions: None,
        };
        config.authorization_webhook = file(self.authorization_webhook_config_file.as_ref())?;
        if let (Some(policy), Some(path)) = (&self.audit_policy_file, &self.audit_log_path) {
            let log = LogConfig {
                path: path.clone(),
                max_bytes: self.audit_log_maxsize.saturating_mul(MEGABYTE),
                max_backups: self.audit_log_maxbackup,
                max_age: DAY.saturating_mul(u32::try_from(self.audit_log_maxage).unwrap_or(u32::MAX)),
            };
            let policy = AuditPolicy::parse(&read(policy)?).context("invalid audit policy")?;
            config.audit = Some(AuditConfig { policy, log });
        }
        let configured = text(self.encryption_provider_config.as_ref())?;
        let own = pki.encryption_config().filter(|_| !shares_store).map(str::to_owned);
        if let Some(encryption) = configured.or(own) {
            config.encryption = Encryption::parse(&encryption)
                .map_err(|error| anyhow!("invalid encryption configuration: {error}"))?;
        }
        self.apply_tokens(config, &pki.export_keys())
    }

    /// Configures ServiceAccount token signing and verification.
    fn apply_tokens(&self, config: &mut Config, keys: &Keys) -> Result<()> {
        let issuer = self.service_account_issuer.as_deref().unwrap_or(TOKEN_ISSUER);
        let signing = text(self.service_account_signing_key_file.as_ref())?;
        let extra =
            self.service_account_key_files.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
        let signing = signing.as_ref().unwrap_or(&keys.token_key);
        // Tokens signed before a key change stay valid until they expire.
        let mut trusted = vec![signing.as_str()];
        trusted.extend(extra.iter().map(String::as_str));
        if signing != &keys.token_key {
            trusted.push(&keys.token_key);
        }
        config.token_signer = Signer::new(signing, issuer).context("invalid ServiceAccount signing key")?;
        config.token_verifier =
            Verifier::new(trusted, issuer).context("invalid ServiceAccount verification key")?;
        Ok(())
    }
}

/// Parses an `AuthenticationConfiguration` from YAML or JSON.
pub fn parse_authentication(text: &str) -> Result<AuthenticationConfiguration> {
    AuthenticationConfiguration::parse(text).context("invalid authentication configuration")
}

fn read(path: &Path) -> Result<String> {
    read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
}

fn text(path: Option<&PathBuf>) -> Result<Option<String>> {
    path.map(|path| read(path)).transpose()
}

fn file(path: Option<&PathBuf>) -> Result<Option<ConfigFile>> {
    let directory = |path: &Path| path.parent().map(Path::to_owned).unwrap_or_default();
    path.map(|path| Ok(ConfigFile { text: read(path)?, directory: directory(path) })).transpose()
}
