//! kube-apiserver's security flags, shared by every command that runs an API server.

use std::path::PathBuf;

use clap::Args;

/// Who is let in, what is written down, and how: the flags of kube-apiserver.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Security")]
pub struct SecurityArgs {
    /// An AuthenticationConfiguration: issuers of tokens (OpenID Connect), and anonymous requests.
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// Tokens, one in a line: token,user,uid,"group1,group2".
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,
    /// Kubeconfig of a server that says whose a token is.
    #[arg(long, value_name = "FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// Kubeconfig of a server that is asked where roles do not allow something.
    #[arg(long, value_name = "FILE")]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// Which requests are recorded, and how much of them.
    #[arg(long, value_name = "FILE", requires = "audit_log_path")]
    pub audit_policy_file: Option<PathBuf>,
    /// The audit log; `-` is the standard output.
    #[arg(long, value_name = "FILE", requires = "audit_policy_file")]
    pub audit_log_path: Option<PathBuf>,
    /// Size at which the audit log is turned over, in megabytes.
    #[arg(long, value_name = "MB", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub audit_log_maxsize: u64,
    /// Old audit logs that are kept; 0 keeps all.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub audit_log_maxbackup: usize,
    /// Days for which old audit logs are kept; 0 is for ever.
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    pub audit_log_maxage: u64,
    /// An EncryptionConfiguration in place of that of the data directory (pki/encryption.yaml).
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<PathBuf>,
    /// Issuer of ServiceAccount tokens.
    #[arg(long, value_name = "URL")]
    pub service_account_issuer: Option<String>,
    /// PEM file with the key that signs ServiceAccount tokens (P-256 or RSA), in place of ours.
    #[arg(long, value_name = "FILE")]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// PEM file with further keys by which ServiceAccount tokens are believed.
    #[arg(long = "service-account-key-file", value_name = "FILE")]
    pub service_account_key_files: Vec<PathBuf>,
    /// The oldest TLS that clients may speak: VersionTLS12 or VersionTLS13.
    #[arg(long, value_name = "VERSION", value_parser = ["VersionTLS12", "VersionTLS13"])]
    pub tls_min_version: Option<String>,
    /// Cipher suites that the API server offers, by their IANA names.
    #[arg(long, value_name = "NAME,NAME…", value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
    /// Further names and addresses by which the API server is reached.
    #[arg(long = "tls-san", value_name = "NAME,NAME…", value_delimiter = ',')]
    pub tls_sans: Vec<String>,
    /// Refuse clients that ask for a host name which the API server does not have.
    #[arg(long)]
    pub strict_sni: bool,
    /// Connections that one address may have open [default: 2000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_connections_per_client: Option<u32>,
}
