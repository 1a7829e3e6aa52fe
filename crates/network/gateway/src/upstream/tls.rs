//! TLS to endpoints, as configured by a BackendTLSPolicy or an annotation.

use std::io;
use std::sync::Arc;

use coracle_routing::gateway::table::{BackendTls, Trust};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::certificates::{Certificates, provider};
use crate::io::BoxIo;

/// Caches one upstream's client configuration, with the certificate generation it was built from.
#[derive(Debug, Default)]
pub(super) struct Connector(Mutex<Option<(u64, Arc<ClientConfig>)>>);

impl Connector {
    pub(super) async fn connect(
        &self,
        io: BoxIo,
        tls: &BackendTls,
        is_http2: bool,
        certificates: &Certificates,
    ) -> io::Result<BoxIo> {
        let generation = certificates.generation();
        let cached = self.0.lock().clone().filter(|(cached_generation, _)| *cached_generation == generation);
        let config = match cached {
            Some((_, config)) => config,
            None => Arc::new(config(tls, is_http2, certificates)?),
        };
        *self.0.lock() = Some((generation, Arc::clone(&config)));
        let name = ServerName::try_from(tls.server_name.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(config).connect(name, io).await?))
    }
}

fn config(tls: &BackendTls, is_http2: bool, certificates: &Certificates) -> io::Result<ClientConfig> {
    let roots = match &tls.trust {
        Trust::Authorities(references) => Some(certificates.root_store(references)),
        Trust::System => Some(coracle_pki::tls::system_roots()),
        Trust::Unverified => None,
    };
    let provider = provider();
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Verifier { roots, names: tls.subject_alt_names.clone(), algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder =
        builder.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &tls.client_certificate {
        Some(reference) => {
            let key = certificates
                .certified_key(reference)
                .ok_or_else(|| io::Error::other(format!("client certificate {reference} not found")))?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![if is_http2 { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
    Ok(config)
}

/// Verifies against configured subject alternative names; rustls' own verifier checks only the server name.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts every certificate.
    roots: Option<RootCertStore>,
    /// The accepted subject alternative names. If empty, the server name is checked.
    names: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        let has = |name: &String| match ServerName::try_from(name.as_str()) {
            Ok(name) => verify_server_name(&parsed, &name).is_ok(),
            Err(_) => has_exact_san(leaf, name),
        };
        if self.names.is_empty() {
            verify_server_name(&parsed, server_name)?;
        } else if !self.names.iter().any(has) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Whether the certificate has exactly this URI or (wildcard) DNS name as a subject alternative name.
fn has_exact_san(certificate: &CertificateDer<'_>, expected: &str) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return false };
    let mut names = names.value.general_names.iter();
    names.any(|name| matches!(name, GeneralName::URI(text) | GeneralName::DNSName(text) if *text == expected))
}
