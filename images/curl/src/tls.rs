//! Client-side TLS 1.2 and 1.3. As in curl, the cluster CA is not trusted by default.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, StreamOwned,
};

use crate::Failure;
use crate::net::Connection;
use crate::options::{Options, read_file};

const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

pub fn handshake(
    options: &Options,
    host: &str,
    mut socket: Connection,
) -> Result<StreamOwned<ClientConnection, Connection>, Failure> {
    let name = ServerName::try_from(host.to_owned()).map_err(connect_failed)?;
    let mut session = ClientConnection::new(Arc::new(config(options)?), name).map_err(connect_failed)?;
    session.complete_io(&mut socket).map_err(|error| {
        match error.get_ref().and_then(|source| source.downcast_ref()) {
            Some(Error::InvalidCertificate(reason)) => (60, format!("SSL certificate problem: {reason}")),
            _ if error.kind() == io::ErrorKind::TimedOut => (28, "SSL connection timeout".to_owned()),
            _ => connect_failed(error),
        }
    })?;
    Ok(StreamOwned::new(session, socket))
}

fn connect_failed(error: impl std::fmt::Display) -> Failure {
    (35, format!("TLS connect error: {error}"))
}

fn config(options: &Options) -> Result<ClientConfig, Failure> {
    let provider = rustls_rustcrypto::provider();
    let variable = |name| std::env::var(name).ok().filter(|path| !path.is_empty());
    let bundle = options
        .ca_file
        .clone()
        .or_else(|| ["CURL_CA_BUNDLE", "SSL_CERT_FILE"].into_iter().find_map(variable));
    let trusted = (!options.insecure).then(|| certificates(bundle.as_deref().unwrap_or(CA_BUNDLE), 77));
    let verifier =
        Verifier { trusted: trusted.transpose()?, algorithms: provider.signature_verification_algorithms };
    let tls13 = [&TLS13];
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(if options.tls13_only { &tls13 } else { rustls::ALL_VERSIONS })
        .map_err(connect_failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &options.certificate {
        None => builder.with_no_client_auth(),
        Some(certificate) => {
            let path = options.key.as_ref().unwrap_or(certificate);
            let invalid =
                |error: &dyn std::error::Error| (58, format!("invalid private key {path}: {error}"));
            let key =
                PrivateKeyDer::from_pem_slice(&read_file(path, 58)?).map_err(|error| invalid(&error))?;
            builder
                .with_client_auth_cert(certificates(certificate, 58)?, key)
                .map_err(|error| invalid(&error))?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn certificates(path: &str, code: u8) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_file(path, code)?).collect();
    let invalid = || (code, format!("invalid certificate file {path}: expected PEM certificates"));
    found.ok().filter(|found| !found.is_empty()).ok_or_else(invalid)
}

#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    trusted: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trusted) = &self.trusted {
            let parsed = ParsedCertificate::try_from(leaf)?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, self.algorithms.all)
            {
                // `openssl req -x509` marks its certificate as a CA, and curl lets a server use it. webpki
                // reports this error only after it has checked the validity period.
                Err(Error::InvalidCertificate(CertificateError::Other(error)))
                    if error.to_string() == "CaUsedAsEndEntity" && trusted.contains(leaf) => {}
                result => result?,
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trusted {
            Some(_) => verify_tls12_signature(message, leaf, signature, &self.algorithms),
            // Verification would reject X.509 v1 certificates, and proves nothing about an untrusted key.
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trusted {
            Some(_) => verify_tls13_signature(message, leaf, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
