//! TLS connections to brokers, with the client certificates in the runtime configuration:
//!
//! ```toml
//! [mqtt_client_tls."broker.example.com"]
//! cert_file = "/tls/tls.crt"
//! key_file = "/tls/tls.key"
//! ```
//!
//! The files are read for every connection, so a renewed Secret applies without a restart.

use std::io;
use std::sync::Arc;

use coracle_pki::Credential;
use coracle_pki::tls::Identity;
use coracle_util::io::BoxIo;
use serde::Deserialize;

use super::Broker;
use crate::Container;
use crate::config;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    cert_file: String,
    key_file: String,
}

pub(super) async fn connect(container: &dyn Container, broker: &Broker) -> io::Result<BoxIo> {
    if !broker.uses_tls {
        return container.connect(&broker.host, broker.port).await;
    }
    let mut tls = container.tls_config().await?;
    if let Some(Config { cert_file, key_file }) = find(container, &broker.host).await? {
        let credential = Credential {
            cert_pem: read(container, &cert_file).await?,
            key_pem: read(container, &key_file).await?,
        };
        let identity = Identity::new(&credential)
            .map_err(|error| io::Error::other(format!("invalid client certificate {cert_file}: {error}")))?;
        Arc::make_mut(&mut tls).client_auth_cert_resolver = identity;
    }
    let io = container.connect(&broker.host, broker.port).await?;
    crate::tls::handshake(io, &broker.host, tls).await
}

async fn find(container: &dyn Container, host: &str) -> io::Result<Option<Config>> {
    let mut found = None;
    for (name, value) in config::load(container).await.map_err(io::Error::other)?.mqtt_client_tls {
        // All entries are validated, since a mistake such as a name with a port would otherwise never match.
        let entry = config::entry::<Config>(Some(&value)).map_err(io::Error::other)?;
        if rustls::pki_types::ServerName::try_from(name.as_str()).is_err() {
            return Err(io::Error::other(format!(
                "invalid [mqtt_client_tls.{name:?}]: expected a host name"
            )));
        }
        if name.eq_ignore_ascii_case(host) {
            found = entry;
        }
    }
    Ok(found)
}

async fn read(container: &dyn Container, path: &str) -> io::Result<String> {
    let content = container.read_file(path, config::FILE_BYTES_MAX).await;
    content
        .and_then(|bytes| coracle_util::text::decode(&bytes.ok_or(io::ErrorKind::NotFound)?))
        .map_err(|error| io::Error::other(format!("failed to read {path}: {error}")))
}
