//! Client TLS: the SNI name selects passthrough or termination, and the certificate.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use coracle_routing::gateway::table::ServerTls;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Accepted, Acceptor, NoServerSessionStorage, ParsedCertificate, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::server::StartHandshake;

use crate::api_host::LocalApiServer;
use crate::certificates::{Certificates, provider};
use crate::io::{BoxIo, rewind};
use crate::proxy::{Connection, TlsSession};
use crate::routing::{Router, Rule};

/// Maximum size of a ClientHello on the wire.
const HELLO_BYTES_MAX: usize = 64 << 10;
/// The name in the self-signed fallback certificate.
const SELF_SIGNED_NAME: &str = "gateway.coracle.invalid";

/// What a connection carries.
pub(super) enum Handshake {
    Http(BoxIo),
    Stream(BoxIo, Arc<Rule>),
    /// TLS for the API host, which this server terminates.
    Api(BoxIo, LocalApiServer),
    /// Nothing: the handshake answered a TLS-ALPN-01 challenge.
    Challenge,
}

/// Lazily initialized state shared by all handshakes.
#[derive(Default)]
pub(super) struct Terminator {
    self_signed: OnceLock<Option<Arc<CertifiedKey>>>,
    ticketer: OnceLock<Option<Arc<dyn ProducesTickets>>>,
}

impl Terminator {
    /// Reads the ClientHello, then terminates TLS or passes it through as its listener specifies. Records the
    /// session in `connection`.
    pub(super) async fn accept(&self, mut io: BoxIo, connection: &mut Connection) -> io::Result<Handshake> {
        let (hello, raw) = read_hello(&mut io).await?;
        let server_name = hello.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
        if let Some(server) = connection.gateway.settings.api_server_for(&server_name) {
            return Ok(Handshake::Api(rewind(io, raw.freeze()), server.clone()));
        }
        if connection.gateway.api_hosts.contains(&server_name) {
            return Err(io::Error::other("only the cluster's servers serve this host"));
        }
        if let Some(config) =
            connection.gateway.challenges.tls_alpn01_config(&hello.client_hello(), &server_name)
        {
            StartHandshake::from_parts(hello, io).into_stream(Arc::new(config)).await?.shutdown().await?;
            return Ok(Handshake::Challenge);
        }
        let router = connection.port.router.load_full();
        let listener = router
            .listener(&server_name)
            .filter(|listener| !listener.is_stream || !router.is_ingress_host(&server_name));
        let stream = listener
            .filter(|listener| listener.is_stream)
            .and_then(|listener| listener.stream_rule(&server_name))
            .cloned();
        let listener = listener.filter(|listener| !listener.is_stream || stream.is_some());
        let tls = listener.and_then(|listener| listener.tls.as_ref());
        match (&stream, tls) {
            (Some(rule), None) => return Ok(Handshake::Stream(rewind(io, raw.freeze()), Arc::clone(rule))),
            (None, None) if !router.has_ingresses() => {
                return Err(io::Error::other("no listener matches the TLS server name"));
            }
            _ => {}
        }
        let certificates = &connection.gateway.certificates;
        let key = self
            .select_certificate(&router, tls, &server_name, certificates)
            .ok_or_else(|| io::Error::other("no TLS certificate available"))?;
        let mut config = self.config(key, tls, certificates).map_err(io::Error::other)?;
        if stream.is_none() {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        }
        let verifying = tls.filter(|tls| !tls.allows_unverified_clients);
        let client_authorities = verifying.map(|tls| tls.client_authorities.clone()).unwrap_or_default();
        drop(router);
        let io = Box::new(StartHandshake::from_parts(hello, io).into_stream(Arc::new(config)).await?);
        connection.tls = Some(TlsSession { server_name, client_authorities });
        Ok(match stream {
            Some(rule) => Handshake::Stream(io, rule),
            None => Handshake::Http(io),
        })
    }

    /// Prefers a listener certificate valid for `name`, unless the name is an Ingress's, then an Ingress's, then
    /// the listener's first.
    /// Like ingress-nginx, Ingresses fall back to a self-signed one, so that `curl -k` works before issuance.
    fn select_certificate(
        &self,
        router: &Router,
        tls: Option<&ServerTls>,
        name: &str,
        certificates: &Certificates,
    ) -> Option<Arc<CertifiedKey>> {
        let mut own = tls
            .iter()
            .flat_map(|tls| &tls.certificates)
            .filter_map(|reference| certificates.certified_key(reference));
        let valid = || own.clone().find(|key| is_valid_for(key, name));
        let of_ingress =
            || router.ingress_certificates(name).find_map(|reference| certificates.certified_key(reference));
        let found = match router.has_ingress_certificate(name) {
            true => of_ingress().or_else(valid),
            false => valid().or_else(of_ingress),
        };
        let found = found.or_else(|| own.next());
        found.or_else(|| router.has_ingresses().then(|| self.self_signed.get_or_init(self_signed).clone())?)
    }

    fn config(
        &self,
        key: Arc<CertifiedKey>,
        tls: Option<&ServerTls>,
        certificates: &Certificates,
    ) -> Result<ServerConfig, Box<dyn std::error::Error + Send + Sync>> {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let verified = tls.filter(|tls| !tls.client_authorities.is_empty());
        let builder = match verified {
            Some(tls) => {
                let roots = Arc::new(certificates.root_store(&tls.client_authorities));
                let verifier = coracle_pki::tls::client_verifier(roots, true)?;
                builder.with_client_cert_verifier(if tls.allows_unverified_clients {
                    Arc::new(AcceptAnyClientCert(verifier))
                } else {
                    verifier
                })
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        // No tickets with client verification: resumption skips it, and the session may come from another
        // listener.
        if let (None, Some(ticketer)) =
            (verified, self.ticketer.get_or_init(|| rustls::crypto::ring::Ticketer::new().ok()))
        {
            config.ticketer = Arc::clone(ticketer);
        }
        Ok(config)
    }
}

/// The ClientHello, and all bytes that were read.
async fn read_hello(io: &mut BoxIo) -> io::Result<(Accepted, BytesMut)> {
    let mut acceptor = Acceptor::default();
    let mut raw = BytesMut::new();
    loop {
        let start = raw.len();
        raw.reserve(2048);
        if start > HELLO_BYTES_MAX || io.read_buf(&mut raw).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut fresh = &raw[start..];
        while !fresh.is_empty() && acceptor.read_tls(&mut fresh)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, raw)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut answer = Vec::new();
                alert.write_all(&mut answer)?;
                io.write_all(&answer).await?;
                return Err(io::Error::other(error));
            }
        }
    }
}

fn is_valid_for(key: &CertifiedKey, name: &str) -> bool {
    let leaf = key.end_entity_cert().ok().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(ServerName::try_from(name).ok())
        .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
}

fn self_signed() -> Option<Arc<CertifiedKey>> {
    coracle_pki::tls::self_signed(SELF_SIGNED_NAME).map(Arc::new)
}

/// Requests a client certificate, but accepts any or none.
#[derive(Debug)]
struct AcceptAnyClientCert(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AcceptAnyClientCert {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
