//! ACME flags, shared by every command that runs the controllers.

use std::path::PathBuf;

use anyhow::Result;
use clap::{ArgGroup, Args};
use coracle_controllers::Domain;

/// Flags for the cluster's domain, and for issuing certificates with ACME.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "ACME certificates")]
#[command(group = ArgGroup::new("acme").multiple(true))]
pub struct AcmeArgs {
    /// Serve applications at `NAME.DOMAIN`, and the API and the console at `coracle.DOMAIN`, over HTTPS.
    ///
    /// Certificates come from Let's Encrypt, unless you set `--acme-directory`. Use the same value on all servers.
    ///
    /// Setting this flag accepts the ACME server's terms of service.
    #[arg(long, group = "acme")]
    pub domain: Option<Domain>,
    /// Directory URL of the ACME server that issues Ingress and Gateway certificates.
    ///
    /// For Let's Encrypt, use `https://acme-v02.api.letsencrypt.org/directory`.
    ///
    /// Setting this flag accepts the ACME server's terms of service.
    #[arg(long, value_name = "URL", value_parser = url, group = "acme")]
    pub acme_directory: Option<String>,
    /// Contact email address for the ACME account.
    #[arg(long, value_name = "ADDRESS", requires = "acme")]
    pub acme_email: Option<String>,
    /// Additional CA certificates (PEM) to trust for the ACME server and the DNS webhook.
    #[arg(long, value_name = "FILE", requires = "acme")]
    pub acme_ca_file: Option<PathBuf>,
    /// Webhook that solves DNS-01 challenges, which wildcard certificates require.
    ///
    /// Coracle calls `URL/present` to create a TXT record and `URL/cleanup` to delete it.
    #[arg(long, value_name = "URL", requires = "acme", value_parser = url)]
    pub acme_dns_webhook: Option<String>,
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_url =
        text.parse::<http::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    is_url.then(|| text.to_owned()).ok_or("expected an http:// or https:// URL")
}
