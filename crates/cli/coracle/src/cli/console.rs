//! Web console flags and `coracle ui`.

use std::path::PathBuf;

use clap::Args;

/// Flags for the web console, which servers serve at `/ui/`.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Web console")]
pub struct ConsoleArgs {
    /// Disable the web console, including its plain HTTP access on loopback.
    #[arg(long)]
    pub no_console: bool,
    /// Serve the web console from this directory instead of the embedded files.
    #[arg(long, value_name = "DIR", conflicts_with = "no_console", hide = true)]
    pub console_dir: Option<PathBuf>,
    /// OIDC client ID for console sign-in [default: the first configured audience].
    ///
    /// Must be the audience of an issuer in `--authentication-config`.
    #[arg(long, value_name = "ID", requires = "authentication_config", conflicts_with = "no_console")]
    pub console_oidc_client_id: Option<String>,
    /// File containing the OIDC client secret, for issuers that do not support public clients.
    #[arg(long, value_name = "FILE", requires = "authentication_config", conflicts_with = "no_console")]
    pub console_oidc_client_secret_file: Option<PathBuf>,
    /// OIDC scopes to request in addition to `openid` [default: profile,email,groups].
    ///
    /// Scopes that the issuer does not support are omitted.
    #[arg(long, value_name = "SCOPE,...", value_delimiter = ',', requires = "authentication_config")]
    pub console_oidc_scopes: Vec<String>,
    /// URL of a Prometheus server that scrapes the nodes, to show metrics older than one hour.
    #[arg(long, value_name = "URL", value_parser = url, conflicts_with = "no_console")]
    pub console_prometheus_url: Option<String>,
    /// CA certificates (PEM) for verifying Prometheus [default: the system CAs].
    #[arg(long, value_name = "FILE", requires = "console_prometheus_url")]
    pub console_prometheus_ca_file: Option<PathBuf>,
    /// File containing a bearer token for Prometheus.
    #[arg(long, value_name = "FILE", requires = "console_prometheus_url")]
    pub console_prometheus_token_file: Option<PathBuf>,
}

/// `coracle ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Print the sign-in URL without opening a browser.
    #[arg(long)]
    pub no_open: bool,
    /// Use the server's HTTPS URL; the browser must trust the server certificate.
    #[arg(long)]
    pub direct: bool,
    /// Forward this local port to the server until interrupted.
    ///
    /// By default, a free port is forwarded if the server is on another machine.
    #[arg(long, conflicts_with = "direct")]
    pub port: Option<u16>,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_url =
        text.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
    if is_url { Ok(text.to_owned()) } else { Err("expected an http:// or https:// URL") }
}
