//! kube-apiserver's security flags, shared by every command that runs an API server.

use std::path::PathBuf;

use clap::Args;

/// Authentication, authorization, audit and TLS flags, named as in kube-apiserver.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Authentication and authorization")]
pub struct SecurityArgs {
    /// AuthenticationConfiguration file for OIDC issuers and anonymous access.
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// Static token file, with lines of the form `token,user,uid,"group1,group2"`.
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,
    /// Kubeconfig for the token authentication (TokenReview) webhook.
    #[arg(long, value_name = "FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// Kubeconfig for the authorization (SubjectAccessReview) webhook, consulted after RBAC.
    #[arg(long, value_name = "FILE")]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// Audit policy file that defines which requests are logged, and at which level.
    #[arg(long, value_name = "FILE", requires = "audit_log_path", help_heading = "Audit logging")]
    pub audit_policy_file: Option<PathBuf>,
    /// Path of the audit log; `-` means stdout.
    #[arg(long, value_name = "FILE", requires = "audit_policy_file", help_heading = "Audit logging")]
    pub audit_log_path: Option<PathBuf>,
    /// Maximum size of the audit log in megabytes before it is rotated.
    #[arg(long, value_name = "MB", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(help_heading = "Audit logging")]
    pub audit_log_maxsize: u64,
    /// Maximum number of rotated audit logs to retain; 0 means unlimited.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Audit logging")]
    pub audit_log_maxbackup: usize,
    /// Maximum number of days to retain rotated audit logs; 0 means unlimited.
    #[arg(long, value_name = "DAYS", default_value_t = 0, help_heading = "Audit logging")]
    pub audit_log_maxage: u64,
    /// EncryptionConfiguration file [default: pki/encryption.yaml in the data directory].
    #[arg(long, value_name = "FILE", help_heading = "Datastore")]
    pub encryption_provider_config: Option<PathBuf>,
    /// Issuer (`iss` claim) of ServiceAccount tokens.
    #[arg(long, value_name = "URL")]
    pub service_account_issuer: Option<String>,
    /// P-256 or RSA private key (PEM) for signing ServiceAccount tokens [default: generated].
    #[arg(long, value_name = "FILE")]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// Additional keys (PEM) for verifying ServiceAccount tokens (repeatable).
    #[arg(long = "service-account-key-file", value_name = "FILE")]
    pub service_account_key_files: Vec<PathBuf>,
    /// Minimum TLS version that the API server accepts.
    #[arg(long, value_name = "VERSION", value_parser = ["VersionTLS12", "VersionTLS13"])]
    #[arg(help_heading = "API server")]
    pub tls_min_version: Option<String>,
    /// TLS cipher suites that the API server accepts, as IANA names.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = "API server")]
    pub tls_cipher_suites: Vec<String>,
    /// Additional host names and IP addresses for the API server certificate.
    #[arg(long = "tls-san", value_name = "NAME,...", value_delimiter = ',')]
    #[arg(help_heading = "API server")]
    pub tls_sans: Vec<String>,
    /// Reject TLS connections whose server name (SNI) is not one of the API server's names.
    #[arg(long, help_heading = "API server")]
    pub strict_sni: bool,
    /// Maximum number of open connections per user and client IP address [default: 2000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = "API server")]
    pub max_connections_per_client: Option<u32>,
}

impl From<SecurityArgs> for coracle_pki::SecurityConfig {
    fn from(arguments: SecurityArgs) -> Self {
        Self {
            authentication_config: arguments.authentication_config,
            token_auth_file: arguments.token_auth_file,
            authentication_token_webhook_config_file: arguments.authentication_token_webhook_config_file,
            authorization_webhook_config_file: arguments.authorization_webhook_config_file,
            audit_policy_file: arguments.audit_policy_file,
            audit_log_path: arguments.audit_log_path,
            audit_log_maxsize: arguments.audit_log_maxsize,
            audit_log_maxbackup: arguments.audit_log_maxbackup,
            audit_log_maxage: arguments.audit_log_maxage,
            encryption_provider_config: arguments.encryption_provider_config,
            service_account_issuer: arguments.service_account_issuer,
            service_account_signing_key_file: arguments.service_account_signing_key_file,
            service_account_key_files: arguments.service_account_key_files,
            tls_min_version: arguments.tls_min_version,
            tls_cipher_suites: arguments.tls_cipher_suites,
            tls_sans: arguments.tls_sans,
            strict_sni: arguments.strict_sni,
            max_connections_per_client: arguments.max_connections_per_client,
        }
    }
}
