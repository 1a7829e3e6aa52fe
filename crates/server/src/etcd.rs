//! The etcd v3 API of the embedded store: where it listens, and who may use it.
//!
//! Access to this API exposes every Secret. Plaintext is allowed only on loopback, where the user running
//! Coracle is trusted. Elsewhere it requires a client certificate from the servers' peer CA, which no user,
//! node or component holds. `coracle store credential` issues one.

use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use coracle_pki::{CertRequest, Credential, Pki, Usage, tls};
use coracle_store::{Embedded, etcd};

use crate::renewals::Renewals;

/// Where the API is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdListen {
    /// The address; port 0 chooses one.
    pub address: SocketAddr,
    /// Whether to require mutual TLS.
    pub tls: bool,
}

impl FromStr for EtcdListen {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (scheme, address) = text.split_once("://").map_or((None, text), |(s, rest)| (Some(s), rest));
        let address: SocketAddr = address
            .trim_end_matches('/')
            .parse()
            .with_context(|| format!("{text:?} is no address of the form 127.0.0.1:2379"))?;
        let tls = match scheme {
            None => !address.ip().is_loopback(),
            Some("https") => true,
            Some("http") if address.ip().is_loopback() => false,
            Some("http") => bail!("{address} is not a loopback address: the etcd API there needs https"),
            Some(other) => bail!("{other:?} is neither http nor https"),
        };
        Ok(Self { address, tls })
    }
}

impl EtcdListen {
    /// The URL for clients; `None` while the port is not chosen.
    #[must_use]
    pub fn url(&self) -> Option<String> {
        let scheme = if self.tls { "https" } else { "http" };
        (self.address.port() != 0).then(|| format!("{scheme}://{}", self.address))
    }
}

/// Binds the listener; nothing is served until the server runs.
///
/// # Errors
/// If the address is in use or the certificate cannot be issued.
pub(crate) async fn bind_server(
    store: &Arc<Embedded>,
    pki: &Arc<Pki>,
    listen: EtcdListen,
    renewals: &mut Renewals,
) -> Result<etcd::Server> {
    let tls = if listen.tls {
        let ip = listen.address.ip();
        let mut sans = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), crate::host_name()];
        if !ip.is_unspecified() {
            sans.push(ip.to_string());
        }
        let request = CertRequest { cn: "etcd".into(), org: None, sans, usage: Usage::Server };
        let identity = renewals.issue_with(pki, move |pki| Ok(pki.issue_peer(&request)?))?;
        Some(Arc::new(tls::rotating_mutual_server(&identity, pki.peer_ca_pem())?))
    } else {
        None
    };
    let config = etcd::Config { listen: listen.address, tls, client_urls: Vec::new() };
    Ok(etcd::Server::new(store.clone(), config).await?)
}

/// Issues a client certificate for the API.
///
/// # Errors
/// If the certificate cannot be issued.
pub(crate) fn issue_client_credential(pki: &Pki) -> Result<Credential> {
    Ok(pki.issue_peer(&CertRequest::client("system:coracle:etcd-client", None))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_stays_on_this_machine() {
        let parse = |text: &str| text.parse::<EtcdListen>();
        assert!(!parse("127.0.0.1:2379").unwrap().tls);
        assert!(parse("https://127.0.0.1:2379").unwrap().tls);
        assert!(parse("192.0.2.1:2379").unwrap().tls);
        assert_eq!(parse("http://127.0.0.1:2379").unwrap().url().unwrap(), "http://127.0.0.1:2379");
        assert_eq!(parse("127.0.0.1:0").unwrap().url(), None);
        for wrong in ["http://192.0.2.1:2379", "ftp://127.0.0.1:2379", "2379", "localhost:2379"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
