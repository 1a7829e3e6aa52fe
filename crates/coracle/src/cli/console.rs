//! The web console: its flags on servers, and `coracle ui`.

use std::path::PathBuf;

use clap::Args;

/// The console that a server serves at /ui/.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Console")]
pub struct ConsoleArgs {
    /// Serve no console, and so no plain HTTP on loopback.
    #[arg(long)]
    pub no_console: bool,
    /// Serve the console from this folder in place of the one in the program.
    #[arg(long, value_name = "DIR", conflicts_with = "no_console")]
    pub console_dir: Option<PathBuf>,
    /// The audience in --authentication-config whose issuer users sign in with; default: the first.
    #[arg(long, value_name = "ID", requires = "authentication_config", conflicts_with = "no_console")]
    pub console_oidc_client_id: Option<String>,
    /// The secret of that client, for issuers that have no public clients.
    #[arg(long, value_name = "FILE", requires = "authentication_config", conflicts_with = "no_console")]
    pub console_oidc_client_secret_file: Option<PathBuf>,
    /// Scopes that are asked for besides openid, if the issuer has them [default: profile,email,groups].
    #[arg(long, value_name = "SCOPE,SCOPE…", value_delimiter = ',', requires = "authentication_config")]
    pub console_oidc_scopes: Vec<String>,
    /// A Prometheus that scrapes the nodes, for more than the last hour.
    #[arg(long, value_name = "URL", value_parser = url, conflicts_with = "no_console")]
    pub console_prometheus_url: Option<String>,
    /// Its authorities, PEM; default: those of this machine.
    #[arg(long, value_name = "FILE", requires = "console_prometheus_url")]
    pub console_prometheus_ca_file: Option<PathBuf>,
    /// A bearer token for it.
    #[arg(long, value_name = "FILE", requires = "console_prometheus_url")]
    pub console_prometheus_token_file: Option<PathBuf>,
}

/// `coracle ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Print the address, and open no browser.
    #[arg(long)]
    pub no_open: bool,
    /// Use the server's own HTTPS address, for a browser that trusts its certificate.
    #[arg(long)]
    pub direct: bool,
    /// Stay and forward this port of 127.0.0.1 to the server; default: any port, for a server on another machine.
    #[arg(long, conflicts_with = "direct")]
    pub port: Option<u16>,
    /// Which cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_url =
        text.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
    if is_url { Ok(text.to_owned()) } else { Err("expected http://… or https://…") }
}
