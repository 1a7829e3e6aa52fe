//! The values of kube-apiserver's security flags. `coracle-server` reads the files that they name.

use std::path::PathBuf;

use crate::tls::TlsPolicy;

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
}
