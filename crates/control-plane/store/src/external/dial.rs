//! Endpoints of an etcd cluster and the connections to them: plain or TLS, by URL.
//!
//! TLS is ours rather than tonic's, so that it uses the same library and provider as the
//! rest of Coracle and its errors name the endpoint.

use std::{io, sync::Arc, time::Duration};

use coracle_util::{grpc, io::BoxIo};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{ExternalConfig, ExternalError};

/// The default port of an endpoint.
const CLIENT_PORT: u16 = 2379;
/// The HTTP/2 flow-control window per stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow-control window per connection.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// Creates a channel per endpoint. Each connects on first use and reconnects when needed.
pub(super) fn channels(config: &ExternalConfig) -> Result<Vec<(String, Channel)>, ExternalError> {
    if config.endpoints.is_empty() {
        return Err(ExternalError::NoEndpoints);
    }
    let tls = tls_connector(config)?;
    config.endpoints.iter().map(|endpoint| Ok((endpoint.clone(), channel(endpoint, config, &tls)?))).collect()
}

fn channel(url: &str, config: &ExternalConfig, tls: &Option<TlsConnector>) -> Result<Channel, ExternalError> {
    let bad = |reason: &'static str| ExternalError::BadEndpoint { endpoint: url.to_owned(), reason };
    let uri: Uri = url.parse().map_err(|_| bad("expected a URL"))?;
    let secure = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => return Err(bad("URL must begin with http:// or https://")),
    };
    let host = uri.host().ok_or_else(|| bad("missing host"))?;
    if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
        return Err(bad("URL must not have a path"));
    }
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let tls = if secure {
        let name =
            ServerName::try_from(host.clone()).map_err(|_| bad("host is not a valid TLS server name"))?;
        let connector = tls.clone().ok_or_else(|| ExternalError::NoCa(url.to_owned()))?;
        Some((connector, name))
    } else {
        None
    };
    let dialer = Dialer {
        url: url.into(),
        host: host.into(),
        port: uri.port_u16().unwrap_or(CLIENT_PORT),
        timeout: config.dial_timeout,
        tls,
    };
    let endpoint = Endpoint::from(uri)
        .http2_keep_alive_interval(config.keepalive_interval)
        .keep_alive_timeout(config.keepalive_timeout)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    Ok(grpc::connect_lazy(endpoint, grpc::Dialer::new(move || dialer.clone().connect())))
}

/// Builds the TLS connector, or `None` if no CA is configured.
fn tls_connector(config: &ExternalConfig) -> Result<Option<TlsConnector>, ExternalError> {
    let Some(ca_pem) = &config.ca_pem else {
        if config.cert_pem.is_some() || config.key_pem.is_some() {
            return Err(ExternalError::Tls(
                "a client certificate also requires the etcd CA certificate".into(),
            ));
        }
        return Ok(None);
    };
    let failed = |what: &str, reason: &dyn std::fmt::Display| ExternalError::Tls(format!("{what}: {reason}"));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        let certificate = certificate.map_err(|e| failed("CA file", &e))?;
        roots.add(certificate).map_err(|e| failed("CA file", &e))?;
    }
    if roots.is_empty() {
        return Err(failed("CA file", &"no certificate found"));
    }
    #[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| failed("TLS", &e))?
        .with_root_certificates(roots);
    let mut settings = match (&config.cert_pem, &config.key_pem) {
        (None, None) => builder.with_no_client_auth(),
        (Some(cert), Some(key)) => {
            let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(cert.as_bytes()).collect();
            let chain = chain.map_err(|e| failed("client certificate", &e))?;
            if chain.is_empty() {
                return Err(failed("client certificate", &"no certificate found"));
            }
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| failed("client key", &e))?;
            builder.with_client_auth_cert(chain, key).map_err(|e| failed("client certificate", &e))?
        }
        _ => {
            return Err(ExternalError::Tls(
                "the client certificate and key must be specified together".into(),
            ));
        }
    };
    settings.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(TlsConnector::from(Arc::new(settings))))
}

/// The connector for one endpoint.
#[derive(Clone)]
struct Dialer {
    url: Arc<str>,
    host: Arc<str>,
    port: u16,
    timeout: Duration,
    tls: Option<(TlsConnector, ServerName<'static>)>,
}

impl Dialer {
    async fn connect(self) -> io::Result<BoxIo> {
        let url = self.url.clone();
        let failed = |e: io::Error| io::Error::new(e.kind(), format!("{url}: {e}"));
        let timed_out = || {
            io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {:?}", self.timeout))
        };
        match tokio::time::timeout(self.timeout, self.stream()).await {
            Ok(stream) => stream.map_err(failed),
            Err(_) => Err(failed(timed_out())),
        }
    }

    async fn stream(&self) -> io::Result<BoxIo> {
        let tcp = TcpStream::connect((&*self.host, self.port)).await?;
        tcp.set_nodelay(true)?;
        match &self.tls {
            None => Ok(Box::new(tcp)),
            Some((tls, name)) => Ok(Box::new(tls.connect(name.clone(), tcp).await?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(config: ExternalConfig) -> String {
        match channels(&config) {
            Ok(_) => panic!("{:?} must be rejected", config.endpoints),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn rejects_invalid_config_with_a_reason() {
        let endpoint = |url: &str| ExternalConfig::new(vec![url.to_owned()]);
        let cases = [
            (ExternalConfig::new(vec![]), "no etcd endpoints"),
            (endpoint("127.0.0.1:2379"), "must begin with http:// or https://"),
            (endpoint("ftp://a:1"), "must begin with http:// or https://"),
            (endpoint("http://a:1/path"), "must not have a path"),
            (endpoint("https://a:1"), "requires a CA certificate"),
            (
                ExternalConfig { ca_pem: Some("no PEM".into()), ..endpoint("https://a:1") },
                "no certificate found",
            ),
            (
                ExternalConfig { cert_pem: Some(String::new()), ..endpoint("http://a:1") },
                "requires the etcd CA",
            ),
        ];
        for (config, expected) in cases {
            let error_text = refused(config);
            assert!(error_text.contains(expected), "{expected:?} is not in {error_text:?}");
        }
        assert!(channels(&endpoint("http://[::1]:2379")).is_ok());
    }
}
