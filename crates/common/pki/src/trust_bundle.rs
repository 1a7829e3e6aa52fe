//! A set of trusted CAs that can be replaced while TLS configurations use it.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};

use crate::Error;
use crate::node_clock::NodeClock;
use crate::tls::{self, Identity, TlsPolicy};

/// The cluster CAs that a node trusts. A replacement applies to new TLS sessions.
#[derive(Debug)]
pub struct TrustBundle {
    verifiers: RwLock<Arc<Verifiers>>,
    clock: Arc<NodeClock>,
}

#[derive(Debug)]
struct Verifiers {
    pem: String,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl TrustBundle {
    /// Creates a bundle of the CAs in `pem`.
    ///
    /// # Errors
    /// If `pem` has no certificate, or a malformed one.
    pub fn new(pem: &str) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self { verifiers: RwLock::new(Verifiers::new(pem)?), clock: Arc::default() }))
    }

    /// Replaces the CAs.
    ///
    /// # Errors
    /// As [`TrustBundle::new`]. The previous CAs are then retained.
    pub fn replace(&self, pem: &str) -> Result<(), Error> {
        *self.verifiers.write().unwrap_or_else(PoisonError::into_inner) = Verifiers::new(pem)?;
        Ok(())
    }

    /// The clock by which certificates are checked.
    #[must_use]
    pub fn clock(&self) -> &Arc<NodeClock> {
        &self.clock
    }

    /// The current CAs, as PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        self.current().pem.clone()
    }

    /// Like [`tls::rotating_client`], but trusts this bundle.
    ///
    /// # Errors
    /// If rustls rejects the settings.
    pub fn client(self: &Arc<Self>, identity: Option<&Arc<Identity>>) -> Result<ClientConfig, Error> {
        let mut config = tls::rotating_client(identity, &self.current().pem)?;
        config.dangerous().set_certificate_verifier(self.verifier(true));
        if let Some(identity) = identity {
            config.resumption = crate::sessions::resumption(identity);
        }
        Ok(config)
    }

    /// Like [`tls::rotating_server`], but accepts optional client certificates from this bundle's CAs.
    ///
    /// # Errors
    /// If rustls rejects the settings.
    pub fn server(self: &Arc<Self>, identity: &Arc<Identity>) -> Result<ServerConfig, Error> {
        tls::server_with_verifier(identity, self.verifier(false), &TlsPolicy::default())
    }

    /// Like [`tls::rotating_mutual_server`], but requires client certificates from this bundle's CAs.
    ///
    /// # Errors
    /// If rustls rejects the settings.
    pub fn mutual_server(self: &Arc<Self>, identity: &Arc<Identity>) -> Result<ServerConfig, Error> {
        tls::mutual_server_with_verifier(identity, self.verifier(true))
    }

    fn verifier(self: &Arc<Self>, is_mandatory: bool) -> Arc<Verifier> {
        Arc::new(Verifier { bundle: self.clone(), is_mandatory })
    }

    fn current(&self) -> Arc<Verifiers> {
        self.verifiers.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Verifiers {
    fn new(pem: &str) -> Result<Arc<Self>, Error> {
        let roots = Arc::new(tls::roots(pem)?);
        Ok(Arc::new(Self {
            pem: pem.to_owned(),
            servers: WebPkiServerVerifier::builder_with_provider(roots.clone(), tls::provider()).build()?,
            clients: tls::client_verifier(roots, true)?,
        }))
    }
}

/// Delegates to the bundle's current verifiers.
#[derive(Debug)]
struct Verifier {
    bundle: Arc<TrustBundle>,
    /// Whether the peer must present a certificate.
    is_mandatory: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.bundle.clock.verify(now, |at| {
            self.bundle.current().servers.verify_server_cert(
                end_entity,
                intermediates,
                name,
                ocsp_response,
                at,
            )
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.bundle.current().servers.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.bundle.current().servers.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.bundle.current().servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// Empty, which lets a client send any certificate (RFC 8446, section 4.2.4).
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let current = self.bundle.current();
        let clock = &self.bundle.clock;
        let verify = |at| current.clients.verify_client_cert(end_entity, intermediates, at);
        match clock.server_time() {
            Some(time) => verify(time),
            // Only tunnels require a certificate. Users of the kubelet API get no allowance.
            None if self.is_mandatory => clock.verify(now, verify),
            None => verify(now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.bundle.current().clients.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.bundle.current().clients.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.bundle.current().clients.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::{CertRequest, Pki, Usage};

    async fn connects(server: &ServerConfig, client: &ClientConfig) -> bool {
        let (a, b) = tokio::io::duplex(64 << 10);
        let accept = TlsAcceptor::from(Arc::new(server.clone())).accept(a);
        let connect = TlsConnector::from(Arc::new(client.clone())).connect("node".try_into().unwrap(), b);
        let (accepted, connected) = tokio::join!(accept, connect);
        accepted.is_ok() && connected.is_ok()
    }

    #[tokio::test]
    async fn replacement_applies_to_existing_configurations() {
        let old = Pki::load_or_create(None).unwrap();
        let new = Pki::load_or_create(None).unwrap();
        let request =
            CertRequest { sans: vec!["node".into()], usage: Usage::Both, ..CertRequest::client("n", None) };
        let identity = Identity::new(&new.issue(&request).unwrap()).unwrap();
        let [of_server, of_client] = [(); 2].map(|()| TrustBundle::new(old.ca_pem()).unwrap());
        let server = of_server.mutual_server(&identity).unwrap();
        let client = of_client.client(Some(&identity)).unwrap();
        for (server_ca, client_ca, expected) in [(&new, &old, false), (&old, &new, false), (&new, &new, true)]
        {
            of_server.replace(server_ca.ca_pem()).unwrap();
            of_client.replace(client_ca.ca_pem()).unwrap();
            assert_eq!(connects(&server, &client).await, expected);
        }
        let anonymous = of_client.client(None).unwrap();
        assert!(!connects(&server, &anonymous).await);
        assert!(connects(&of_server.server(&identity).unwrap(), &anonymous).await);
        assert!(of_client.replace("").is_err() && of_client.pem() == new.ca_pem());
    }

    // Threat model: Node certificates
    #[test]
    fn tolerates_wrong_clocks_but_not_foreign_or_expired_certificates() {
        use std::time::{Duration, SystemTime};

        let [own, foreign] = [(); 2].map(|()| crate::Pki::load_or_create(None).unwrap());
        let request = crate::CertRequest {
            cn: "a".into(),
            org: None,
            sans: vec!["a".into()],
            usage: crate::Usage::Both,
        };
        let [credential, forged] = [&own, &foreign].map(|pki| pki.issue(&request).unwrap());
        let bundle = TrustBundle::new(own.ca_pem()).unwrap();
        // As a server, as a tunnel's client, and as a client of the kubelet API.
        let accepted = |credential: &crate::Credential, since_epoch| {
            let chain = tls::to_certified_key(credential).unwrap().cert;
            let name = ServerName::try_from("a").unwrap();
            let now = UnixTime::since_unix_epoch(since_epoch);
            [
                bundle.verifier(true).verify_server_cert(&chain[0], &[], &name, &[], now).is_ok(),
                bundle.verifier(true).verify_client_cert(&chain[0], &[], now).is_ok(),
                bundle.verifier(false).verify_client_cert(&chain[0], &[], now).is_ok(),
            ]
        };
        let behind = Duration::ZERO;
        let ahead = SystemTime::UNIX_EPOCH.elapsed().unwrap() * 2;
        assert_eq!(accepted(&credential, behind), [true, true, false]);
        assert_eq!(accepted(&credential, ahead), [false; 3]);
        bundle.clock().set_own_certificate(Identity::new(&credential).unwrap());
        assert_eq!(accepted(&credential, ahead), [false; 3]);
        bundle.clock().distrust_local_clock();
        assert_eq!(accepted(&credential, ahead), [true, true, false]);
        assert_eq!([accepted(&forged, behind), accepted(&forged, ahead)], [[false; 3]; 2]);
        // The link is lost after a server has reported a time at which the certificate has expired.
        bundle.clock().follow(Box::new(move || Some((SystemTime::UNIX_EPOCH + ahead, false))));
        assert_eq!([accepted(&credential, behind), accepted(&credential, ahead)], [[false; 3]; 2]);
        assert_eq!(accepted(&credential, ahead / 2), [true; 3], "the server's clock was wrong");
        bundle.clock().observe(SystemTime::now());
        assert_eq!([accepted(&credential, behind), accepted(&credential, ahead)], [[true; 3]; 2]);
        bundle.clock().observe(SystemTime::UNIX_EPOCH + ahead);
        assert_eq!([accepted(&credential, behind), accepted(&credential, ahead)], [[false; 3]; 2]);
    }
}
