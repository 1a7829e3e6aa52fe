//! ACME flags, shared by every command that runs the controllers.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

/// Where Ingresses and Gateways that ask for it get their certificates.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Certificates by ACME")]
pub struct AcmeArgs {
    /// Directory of the ACME server, such as <https://acme-v02.api.letsencrypt.org/directory>. Naming one accepts its
    /// terms of service.
    #[arg(long, value_name = "URL", value_parser = url)]
    pub acme_directory: Option<String>,
    /// The contact that a new account is registered with.
    #[arg(long, value_name = "ADDRESS", requires = "acme_directory")]
    pub acme_email: Option<String>,
    /// Authorities that the ACME server and the DNS webhook are trusted by, beside the machine's; PEM.
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub acme_ca_file: Option<PathBuf>,
    /// Sets the TXT records that wildcards need, when it is called at URL/present and URL/cleanup.
    #[arg(long, value_name = "URL", requires = "acme_directory", value_parser = url)]
    pub acme_dns_webhook: Option<String>,
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_url =
        text.parse::<http::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    is_url.then(|| text.to_owned()).ok_or("not a URL that begins with https:// or http://")
}
