//! `coracle login`.

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use coracle_images::Digest;
use http::Uri;

/// `coracle login`.
#[derive(Debug, Args)]
pub struct ClusterLoginArgs {
    /// URL of the cluster, such as `https://coracle.example.com` or `https://192.0.2.1:6443`.
    #[arg(value_parser = server_url)]
    pub url: Uri,
    /// Access token from `coracle admin token create` [default: read from stdin].
    #[arg(long, env = "CORACLE_ACCESS_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Trust the cluster CA whose public key has this hash, which `coracle up` prints.
    ///
    /// A cluster with `--domain` needs neither this flag nor `--certificate-authority`.
    #[arg(long, value_name = "sha256:HEX", value_parser = hash)]
    pub ca_cert_hash: Option<Digest>,
    /// Trust the CA certificates (PEM) in this file instead of the system's.
    #[arg(long, value_name = "FILE", conflicts_with = "ca_cert_hash")]
    pub certificate_authority: Option<PathBuf>,
    /// Namespace of the context [default: the token's namespace].
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    pub namespace: Option<String>,
    /// Name of the context to create or replace [default: the host and port of the URL].
    ///
    /// Without this flag, other logins are kept: if one has the default name, the context is named `NAMESPACE@HOST`.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub context: Option<String>,
    /// Kubeconfig to update [default: `KUBECONFIG`, or `~/.kube/config`].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}

/// Plain HTTP would expose the token.
fn server_url(text: &str) -> Result<Uri, &'static str> {
    let host = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    let error = "expected https://HOST or https://HOST:PORT";
    if host.contains(['/', '@', '?', '#']) {
        return Err(error);
    }
    format!("https://{}", host.to_ascii_lowercase()).parse().map_err(|_| error)
}

fn hash(text: &str) -> Result<Digest, &'static str> {
    text.parse().map_err(|_| "expected sha256: and 64 hexadecimal digits")
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: API host
    #[test]
    fn accepts_only_https_urls_without_a_path() {
        for text in ["a.test:1", "https://A.test:1/"] {
            assert_eq!(server_url(text), Ok(Uri::from_static("https://a.test:1")));
        }
        for text in ["", "http://a.test", "https://a.test/ui", "https://me@a.test", "https://a b"] {
            assert!(server_url(text).is_err(), "{text}");
        }
    }
}
