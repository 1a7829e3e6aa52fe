//! rustls configurations from the cluster's certificates. TLS 1.2 and 1.3, with ring only.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, WantsClientCert, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor,
    verify_server_name,
};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::validity::verify_from;
use crate::{Credential, Error, server_chain, version1};

/// A certificate and key that can be rotated while in use. New connections present the new certificate.
#[derive(Debug)]
pub struct Identity {
    current: RwLock<Arc<CertifiedKey>>,
    has_new_subject: AtomicBool,
}

impl Identity {
    /// Creates an identity that presents `credential` until it is replaced.
    ///
    /// # Errors
    /// When the PEM texts hold no certificate or key.
    pub fn new(credential: &Credential) -> Result<Arc<Self>, Error> {
        let current = RwLock::new(Arc::new(to_certified_key(credential)?));
        Ok(Arc::new(Self { current, has_new_subject: AtomicBool::new(false) }))
    }

    /// Replaces the certificate for new connections.
    ///
    /// # Errors
    /// As [`Identity::new`]. The previous certificate is then kept.
    pub fn replace(&self, credential: &Credential) -> Result<(), Error> {
        let certified = Arc::new(to_certified_key(credential)?);
        let uid = |key: &CertifiedKey| crate::Subject::from_certificate(key.cert.first()?)?.uid;
        if uid(&certified) != uid(&self.current()) {
            self.has_new_subject.store(true, Ordering::Relaxed);
        }
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = certified;
        Ok(())
    }

    /// The current certificate's expiry time, in Unix seconds.
    #[must_use]
    pub fn not_after(&self) -> Option<i64> {
        not_after(self.current().cert.first()?)
    }

    /// The start of the current certificate's validity, in Unix seconds.
    pub(crate) fn not_before(&self) -> Option<i64> {
        let current = self.current();
        let (_, parsed) = X509Certificate::from_der(current.cert.first()?.as_ref()).ok()?;
        Some(parsed.validity().not_before.timestamp())
    }

    fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether the UID in the subject has ever changed.
    pub(crate) fn has_new_subject(&self) -> bool {
        self.has_new_subject.load(Ordering::Relaxed)
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Parses a credential into rustls's `CertifiedKey`.
///
/// # Errors
/// If the PEM holds no certificate or key, or the two do not match.
pub fn to_certified_key(credential: &Credential) -> Result<CertifiedKey, Error> {
    let chain = CertificateDer::pem_slice_iter(credential.cert_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| Error::Pem { what: "certificate" })?;
    let key = PrivateKeyDer::from_pem_slice(credential.key_pem.as_bytes())
        .map_err(|_| Error::Pem { what: "private key" })?;
    // rustls compares the key with the certificate only if that has version 3.
    let upgraded = chain.iter().take(1).map(|leaf| version1::upgrade(leaf).into_owned()).collect();
    Ok(CertifiedKey::new(chain, CertifiedKey::from_der(upgraded, key, &provider())?.key))
}

/// A verifier of client certificates, including those in X.509 version 1. Unless it `is_mandatory`, a client
/// may present none.
///
/// # Errors
/// If `roots` is empty.
pub fn client_verifier(
    roots: Arc<RootCertStore>,
    is_mandatory: bool,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let builder =
        WebPkiClientVerifier::builder_with_provider(roots, version1::with_algorithms(ring_provider()));
    let builder = if is_mandatory { builder } else { builder.allow_unauthenticated() };
    Ok(Arc::new(version1::Upgrading(builder.build()?)))
}

/// A new key with a self-signed certificate for the DNS name `name`; `None` if the name is not ASCII or the
/// system has no random numbers.
#[must_use]
pub fn self_signed(name: &str) -> Option<CertifiedKey> {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).ok()?;
    to_certified_key(&Credential { cert_pem: made.cert.pem(), key_pem: made.signing_key.serialize_pem() })
        .ok()
}

/// A server configuration that presents `credential` and offers HTTP/2 and HTTP/1.1 by ALPN. With
/// `client_ca_pem`, client certificates are optional, but must chain to that CA when present.
///
/// # Errors
/// When the PEM texts hold no certificate or key, or rustls rejects them.
pub fn server(credential: &Credential, client_ca_pem: Option<&str>) -> Result<ServerConfig, Error> {
    rotating_server(&Identity::new(credential)?, client_ca_pem, &TlsPolicy::default())
}

/// What a server requires of a handshake.
#[derive(Debug, Clone, Default)]
pub struct TlsPolicy {
    /// Whether TLS 1.2 is rejected.
    pub only_tls13: bool,
    /// Cipher suites by their IANA names; empty for all that rustls has.
    pub cipher_suites: Vec<String>,
    /// Whether to reject clients whose SNI name the certificate does not cover.
    pub strict_sni: bool,
}

/// Resolves the certificate only if the SNI name matches it or is absent.
#[derive(Debug)]
struct StrictSni(Arc<Identity>);

impl ResolvesServerCert for StrictSni {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certified = self.0.current();
        let Some(sni) = hello.server_name() else { return Some(certified) };
        let is_named = || {
            let name = ServerName::try_from(sni).ok()?;
            verify_server_name(&ParsedCertificate::try_from(certified.cert.first()?).ok()?, &name).ok()
        };
        is_named().map(|()| certified.clone())
    }
}

/// Like [`server`], but with a rotatable certificate and a handshake `policy`.
///
/// # Errors
/// As [`server`], and when a cipher suite is unknown.
pub fn rotating_server(
    identity: &Arc<Identity>,
    client_ca_pem: Option<&str>,
    policy: &TlsPolicy,
) -> Result<ServerConfig, Error> {
    let verifier = match client_ca_pem {
        Some(ca) => client_verifier(Arc::new(roots(ca)?), false)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    server_with_verifier(identity, verifier, policy)
}

pub(crate) fn server_with_verifier(
    identity: &Arc<Identity>,
    verifier: Arc<dyn ClientCertVerifier>,
    policy: &TlsPolicy,
) -> Result<ServerConfig, Error> {
    let provider = match &policy.cipher_suites[..] {
        [] => Arc::new(server_provider()),
        names => provider_with_suites(names)?,
    };
    let versions = if policy.only_tls13 { &[&rustls::version::TLS13][..] } else { rustls::ALL_VERSIONS };
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
    let builder = builder.with_client_cert_verifier(verifier);
    let resolver: Arc<dyn ResolvesServerCert> =
        if policy.strict_sni { Arc::new(StrictSni(identity.clone())) } else { identity.clone() };
    let mut config = builder.with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// The ALPN protocol of ACME's TLS-ALPN-01 challenge (RFC 8737).
const ACME_ALPN: &[u8] = b"acme-tls/1";

/// Whether a handshake is an ACME server's validation of a TLS-ALPN-01 challenge.
#[must_use]
pub fn is_acme_validation(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_ALPN))
}

/// A server configuration that responds to a TLS-ALPN-01 challenge; `None` if the certificate or key is invalid.
#[must_use]
pub fn acme_challenge_server(cert_pem: &[u8], key_pem: &[u8]) -> Option<ServerConfig> {
    let certificate = CertificateDer::from_pem_slice(cert_pem).ok()?;
    let key = PrivateKeyDer::from_pem_slice(key_pem).ok()?;
    let key = provider().key_provider.load_private_key(key).ok()?;
    // The key is not checked against the certificate, whose critical ACME extension rustls cannot parse.
    let certified = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));

    let builder =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().ok()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(certified));
    config.alpn_protocols = vec![ACME_ALPN.to_vec()];
    Some(config)
}

/// A server configuration for peers, which requires a client certificate issued by `client_ca_pem`. No ALPN.
///
/// # Errors
/// As [`server`].
pub fn mutual_server(credential: &Credential, client_ca_pem: &str) -> Result<ServerConfig, Error> {
    rotating_mutual_server(&Identity::new(credential)?, client_ca_pem)
}

/// Like [`mutual_server`], but with a rotatable certificate.
///
/// # Errors
/// As [`server`].
pub fn rotating_mutual_server(identity: &Arc<Identity>, client_ca_pem: &str) -> Result<ServerConfig, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(client_ca_pem)?), provider());
    mutual_server_with_verifier(identity, verifier.build()?)
}

pub(crate) fn mutual_server_with_verifier(
    identity: &Arc<Identity>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, Error> {
    Ok(ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity.clone()))
}

/// A client configuration that trusts `ca_pem` and authenticates with `credential`, if given.
///
/// # Errors
/// As [`server`].
pub fn client(credential: Option<&Credential>, ca_pem: &str) -> Result<ClientConfig, Error> {
    let identity = credential.map(Identity::new).transpose()?;
    rotating_client(identity.as_ref(), ca_pem)
}

/// Like [`client`], but with a rotatable certificate.
///
/// # Errors
/// As [`server`].
pub fn rotating_client(identity: Option<&Arc<Identity>>, ca_pem: &str) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots(ca_pem)?);
    Ok(with_client_auth(builder, identity))
}

fn with_client_auth(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    identity: Option<&Arc<Identity>>,
) -> ClientConfig {
    match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.clone()),
        None => builder.with_no_client_auth(),
    }
}

/// Like [`rotating_client`], for third-party servers. As Go's clients do, it also trusts a server whose own
/// certificate is in `ca_pem`, whether or not that is a CA.
///
/// # Errors
/// As [`server`].
pub fn third_party_client(identity: Option<&Arc<Identity>>, ca_pem: &str) -> Result<ClientConfig, Error> {
    // The verifier would skip what is not a CA certificate.
    roots(ca_pem)?;
    verifying_client(identity, server_verifier(ServerCheck::ChainAndName, ca_pem))
}

/// Like [`third_party_client`], for the servers that kube-apiserver calls. It trusts the same chains as Go does.
///
/// # Errors
/// If `ca_pem` has no valid certificate.
pub fn webhook_client(identity: Option<&Arc<Identity>>, ca_pem: &str) -> Result<ClientConfig, Error> {
    verifying_client(identity, webhook_verifier(ca_pem)?)
}

/// The verifier of a [`webhook_client`].
///
/// # Errors
/// If `ca_pem` has no valid certificate.
pub fn webhook_verifier(ca_pem: &str) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let roots = parse_bundle(ca_pem);
    if roots.is_empty() {
        return Err(Error::Pem { what: "CA certificate" });
    }
    Ok(Arc::new(PolicyVerifier { policy: TrustPolicy::LikeGo(roots), provider: provider() }))
}

/// Returns the message that Go has for a failed handshake, if a [`webhook_client`] rejected the certificate.
#[must_use]
pub fn describe_rejection(error: &std::io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::Other(cause)) => {
            Some(format!("tls: failed to verify certificate: {cause}"))
        }
        _ => None,
    }
}

/// What a client requires of a server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerCheck {
    /// Nothing, except that the server has the key.
    None,
    /// It is valid now, and is trusted or issued by a trusted CA.
    Chain,
    /// It also covers the server's name.
    ChainAndName,
}

/// A verifier that trusts the certificates in `ca_pem`, either as CAs or as a server's own. It skips those that it
/// cannot parse, and so may trust nothing.
#[must_use]
pub fn server_verifier(check: ServerCheck, ca_pem: &str) -> Arc<dyn ServerCertVerifier> {
    let policy = if check == ServerCheck::None {
        TrustPolicy::Any
    } else {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        TrustPolicy::Bundle { roots, certificates, checks_name: check == ServerCheck::ChainAndName }
    };
    Arc::new(PolicyVerifier { policy, provider: provider() })
}

fn verifying_client(
    identity: Option<&Arc<Identity>>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(with_client_auth(builder.dangerous().with_custom_certificate_verifier(verifier), identity))
}

/// A client configuration that trusts the system's root CAs and authenticates with `identity`, if given.
///
/// # Errors
/// If the system has no root CAs.
pub fn public_client(identity: Option<&Arc<Identity>>) -> Result<ClientConfig, Error> {
    public_client_with_ca(identity, "")
}

/// Like [`public_client`], but also trusts any CAs in `ca_pem`.
///
/// # Errors
/// If neither the system nor `ca_pem` has a CA.
pub fn public_client_with_ca(identity: Option<&Arc<Identity>>, ca_pem: &str) -> Result<ClientConfig, Error> {
    let mut roots = system_roots();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).filter_map(Result::ok));
    if roots.is_empty() {
        return Err(Error::Pem { what: "CA certificate in the system trust store" });
    }
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(with_client_auth(builder.with_root_certificates(roots), identity))
}

/// Like [`public_client`], but accepts an empty system trust store, which plain HTTP does not need.
///
/// # Errors
/// If rustls rejects the settings.
pub fn system_client() -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(system_roots()).with_no_client_auth())
}

/// The system's root CAs, reloaded on each call.
#[must_use]
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// A client configuration that skips server verification, for servers that an administrator has marked as
/// insecure. Authenticates with `identity`, if given.
///
/// # Errors
/// When rustls rejects the settings.
pub fn insecure_client(identity: Option<&Arc<Identity>>) -> Result<ClientConfig, Error> {
    verifying_client(identity, server_verifier(ServerCheck::None, ""))
}

/// A client configuration that pins the cluster CA by its [`fingerprint`].
/// The server's chain must contain that CA and a leaf issued by it. Used for joining, before the CA is known.
///
/// # Errors
/// When rustls rejects the settings.
pub fn pinned_client(fingerprint: [u8; 32]) -> Result<ClientConfig, Error> {
    let verifier = PolicyVerifier { policy: TrustPolicy::Fingerprint(fingerprint), provider: provider() };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// The fingerprint of a CA, for [`pinned_client`]: the SHA-256 of its `SubjectPublicKeyInfo`, which stays the same
/// when its certificate is renewed.
///
/// # Errors
/// When the text holds no certificate.
pub fn fingerprint(ca_pem: &str) -> Result<[u8; 32], Error> {
    let certificate = CertificateDer::from_pem_slice(ca_pem.as_bytes());
    certificate.ok().and_then(|der| fingerprint_der(&der)).ok_or(Error::Pem { what: "CA certificate" })
}

fn fingerprint_der(der: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let (_, certificate) = X509Certificate::from_der(der.as_ref()).ok()?;
    Some(key_digest(&certificate))
}

fn key_digest(certificate: &X509Certificate<'_>) -> [u8; 32] {
    Sha256::digest(certificate.public_key().raw).into()
}

/// The trust policies other than standard CA verification.
#[derive(Debug)]
enum TrustPolicy {
    Any,
    /// Servers whose certificate was issued by the CA with this fingerprint.
    Fingerprint([u8; 32]),
    /// Servers whose certificate chains to `roots`, or is one of `certificates`.
    Bundle {
        roots: RootCertStore,
        certificates: Vec<CertificateDer<'static>>,
        checks_name: bool,
    },
    /// Servers that Go would trust with these roots.
    LikeGo(Vec<CertificateDer<'static>>),
}

#[derive(Debug)]
struct PolicyVerifier {
    policy: TrustPolicy,
    provider: Arc<rustls::crypto::CryptoProvider>,
}

impl ServerCertVerifier for PolicyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let fingerprint = match &self.policy {
            TrustPolicy::Any => return Ok(ServerCertVerified::assertion()),
            TrustPolicy::Bundle { roots, certificates, checks_name } => {
                let parsed = ParsedCertificate::try_from(end_entity)?;
                if certificates.iter().any(|known| known.as_ref() == end_entity.as_ref()) {
                    verify_validity(end_entity, now)?;
                } else {
                    let algorithms = self.provider.signature_verification_algorithms.all;
                    verify_server_cert_signed_by_trust_anchor(
                        &parsed,
                        roots,
                        intermediates,
                        now,
                        algorithms,
                    )?;
                }
                if *checks_name {
                    verify_server_name(&parsed, server_name)?;
                }
                return Ok(ServerCertVerified::assertion());
            }
            TrustPolicy::LikeGo(roots) => {
                server_chain::verify(end_entity, intermediates, roots, server_name, now)
                    .map_err(|error| CertificateError::Other(rustls::OtherError(Arc::new(error))))?;
                return Ok(ServerCertVerified::assertion());
            }
            TrustPolicy::Fingerprint(fingerprint) => *fingerprint,
        };
        let authority = intermediates
            .iter()
            .rfind(|one| fingerprint_der(one) == Some(fingerprint))
            .ok_or(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
            .build()
            .map_err(|e| rustls::Error::General(e.to_string()))?;
        verify_from(now, |at| {
            verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, at)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Checks the validity period of a directly trusted certificate.
fn verify_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let (_, parsed) = X509Certificate::from_der(certificate.as_ref())
        .map_err(|_| rustls::Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now > validity.not_after.timestamp() {
        return Err(rustls::Error::InvalidCertificate(CertificateError::Expired));
    }
    if now < validity.not_before.timestamp() {
        return Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYet));
    }
    Ok(())
}

/// A certificate's expiry time, in Unix seconds.
#[must_use]
pub fn not_after(certificate: &CertificateDer<'_>) -> Option<i64> {
    Some(X509Certificate::from_der(certificate.as_ref()).ok()?.1.validity().not_after.timestamp())
}

/// The one cryptography provider of the process. Call [`install`] early so that libraries
/// that look for a default find the same.
pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(ring_provider())
}

/// ring's provider with X25519 as the preferred key exchange. rustls would start with P-384, which takes ring
/// a millisecond on each side.
#[expect(deprecated, reason = "the post-quantum provider needs aws-lc; see deny.toml")]
pub fn ring_provider() -> rustls::crypto::CryptoProvider {
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    let ring = rustls::crypto::ring::default_provider();
    let signature_verification_algorithms =
        crate::ecdsa_p521::added_to(ring.signature_verification_algorithms);
    rustls::crypto::CryptoProvider { kx_groups, signature_verification_algorithms, ..ring }
}

/// The provider for servers. It omits P-384, which rustls clients offer first, so they retry with a group
/// that every client supports (RFC 8446, section 9.1).
fn server_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::CryptoProvider { kx_groups: vec![X25519, SECP256R1], ..ring_provider() }
}

/// The server provider, restricted to the named cipher suites.
fn provider_with_suites(names: &[String]) -> Result<Arc<rustls::crypto::CryptoProvider>, Error> {
    let mut provider = server_provider();
    let name =
        |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    let known: Vec<String> = provider.cipher_suites.iter().map(name).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(Error::CipherSuite { name: unknown.clone(), known: known.join(", ") });
    }
    provider.cipher_suites.retain(|suite| names.contains(&name(suite)));
    Ok(Arc::new(provider))
}

/// Installs ring as the process default, for libraries that build their own configuration. Idempotent.
pub fn install() {
    // This fails only if a default is already installed.
    let _ = ring_provider().install_default();
}

pub(crate) fn roots(ca_pem: &str) -> Result<RootCertStore, Error> {
    let mut store = RootCertStore::empty();
    for cert in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        store.add(cert.map_err(|_| Error::Pem { what: "CA certificate" })?)?;
    }
    if store.is_empty() {
        return Err(Error::Pem { what: "CA certificate" });
    }
    Ok(store)
}

/// A certificate's `notBefore` and `notAfter`, in Unix seconds.
///
/// # Errors
/// If the PEM holds no certificate.
pub fn validity(cert_pem: &str) -> Result<(i64, i64), Error> {
    inspect(cert_pem, |cert| (cert.validity().not_before.timestamp(), cert.validity().not_after.timestamp()))
}

/// The common name of the CA that issued a certificate; empty if it has none.
///
/// # Errors
/// If the PEM holds no certificate.
pub fn issuer_name(cert_pem: &str) -> Result<String, Error> {
    inspect(cert_pem, |cert| {
        let name = cert.issuer().iter_common_name().next();
        name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned()
    })
}

/// A certificate's subject, as DER.
pub(crate) fn subject_name(cert_pem: &str) -> Result<Vec<u8>, Error> {
    inspect(cert_pem, |cert| cert.subject().as_raw().to_vec())
}

/// The hexadecimal SHA-256 of a certificate's `SubjectPublicKeyInfo` (RFC 7469, section 2.4).
///
/// # Errors
/// If the PEM holds no certificate.
pub fn key_sha256(cert_pem: &str) -> Result<String, Error> {
    inspect(cert_pem, |cert| hex::encode(key_digest(cert)))
}

/// The UID in a certificate's subject, which binds a node's certificate to its Node.
///
/// # Errors
/// If the certificate cannot be parsed.
pub fn subject_uid(cert_pem: &str) -> Result<Option<String>, Error> {
    let unreadable = || Error::Pem { what: "certificate" };
    let der = CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_err(|_| unreadable())?;
    Ok(crate::Subject::from_certificate(&der).ok_or_else(unreadable)?.uid)
}

/// Splits a PEM bundle after each certificate. The last part holds any trailing text.
pub(crate) fn split_bundle(bundle: &str) -> impl Iterator<Item = &str> {
    bundle.split_inclusive("-----END CERTIFICATE-----")
}

/// Returns the well-formed certificates of a PEM bundle, and skips everything else, as Go does.
fn parse_bundle(pem: &str) -> Vec<CertificateDer<'static>> {
    let blocks =
        split_bundle(pem).filter_map(|part| Some(&part[part.rfind("-----BEGIN CERTIFICATE-----")?..]));
    let certificates = blocks.filter_map(|block| CertificateDer::from_pem_slice(block.as_bytes()).ok());
    certificates.filter(|der| server_chain::parse(der).is_ok()).collect()
}

/// Parses the first certificate in `cert_pem` and passes it to `read`.
pub(crate) fn inspect<T>(cert_pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Result<T, Error> {
    let unreadable = || Error::Pem { what: "certificate" };
    let der = CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_err(|_| unreadable())?;
    Ok(read(&X509Certificate::from_der(der.as_ref()).map_err(|_| unreadable())?.1))
}

/// Finds the CA with `fingerprint` in the chain that a server presented to a [`pinned_client`], and returns
/// it as PEM.
#[must_use]
pub fn find_pinned_ca(chain: &[CertificateDer<'_>], fingerprint: [u8; 32]) -> Option<String> {
    // A cross-certificate has the same key, and precedes the CA.
    let found = chain.iter().rfind(|one| fingerprint_der(one) == Some(fingerprint))?;
    Some(pem::encode(&pem::Pem::new("CERTIFICATE", found.as_ref().to_vec())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CertRequest, Pki, Usage};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    fn server_credential(pki: &Pki) -> Credential {
        pki.issue(&CertRequest {
            cn: "server".into(),
            org: None,
            sans: vec!["localhost".into(), "127.0.0.1".into()],
            usage: Usage::Server,
        })
        .unwrap()
    }

    async fn handshake(server: ServerConfig, client: ClientConfig) -> (bool, Option<usize>) {
        let (a, b) = tokio::io::duplex(64 * 1024);
        let accept = TlsAcceptor::from(Arc::new(server)).accept(a);
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let connector = TlsConnector::from(Arc::new(client));
        let connect = connector.connect(name, b);
        let (accepted, connected) = tokio::join!(accept, connect);
        let certs = accepted.as_ref().ok().map(|s| s.get_ref().1.peer_certificates().map_or(0, <[_]>::len));
        (connected.is_ok(), certs)
    }

    #[tokio::test]
    async fn client_certificates_are_optional_but_must_be_trusted() {
        let pki = Pki::load_or_create(None).unwrap();
        let other = Pki::load_or_create(None).unwrap();
        let serve = || server(&server_credential(&pki), Some(pki.ca_pem())).unwrap();
        let cred = pki.issue(&CertRequest::client("u", None)).unwrap();
        let foreign = other.issue(&CertRequest::client("u", None)).unwrap();

        assert_eq!(handshake(serve(), client(None, pki.ca_pem()).unwrap()).await, (true, Some(0)));
        assert_eq!(handshake(serve(), client(Some(&cred), pki.ca_pem()).unwrap()).await, (true, Some(1)));
        let (_, accepted) = handshake(serve(), client(Some(&foreign), pki.ca_pem()).unwrap()).await;
        assert_eq!(accepted, None);
    }

    #[tokio::test]
    async fn rejects_server_certificate_for_client_auth() {
        let pki = Pki::load_or_create(None).unwrap();
        let serve = server(&server_credential(&pki), Some(pki.ca_pem())).unwrap();
        let misused = server_credential(&pki);
        let (_, accepted) = handshake(serve, client(Some(&misused), pki.ca_pem()).unwrap()).await;
        assert_eq!(accepted, None);
    }

    // Threat model: Joining
    #[tokio::test]
    async fn pins_ca_by_fingerprint() {
        let pki = Pki::load_or_create(None).unwrap();
        let mut presented = server_credential(&pki);
        let bare = server(&presented, None).unwrap();
        presented.cert_pem.push_str(pki.ca_pem());
        let pin = fingerprint(pki.ca_pem()).unwrap();
        assert!(handshake(server(&presented, None).unwrap(), pinned_client(pin).unwrap()).await.0);
        assert!(!handshake(bare, pinned_client(pin).unwrap()).await.0, "the chain does not include the CA");

        // A man in the middle presents the real CA with a leaf from another one.
        let other = Pki::load_or_create(None).unwrap();
        let mut forged = server_credential(&other);
        forged.cert_pem.push_str(pki.ca_pem());
        assert!(!handshake(server(&forged, None).unwrap(), pinned_client(pin).unwrap()).await.0);
        assert!(!handshake(server(&presented, None).unwrap(), pinned_client([0; 32]).unwrap()).await.0);
    }

    #[tokio::test]
    async fn strict_sni_rejects_other_names() {
        let pki = Pki::load_or_create(None).unwrap();
        let identity = Identity::new(&server_credential(&pki)).unwrap();
        let shakes = async |name: &'static str, strict_sni: bool| {
            let policy = TlsPolicy { strict_sni, ..TlsPolicy::default() };
            let server = rotating_server(&identity, None, &policy).unwrap();
            let (a, b) = tokio::io::duplex(64 * 1024);
            let accept = TlsAcceptor::from(Arc::new(server)).accept(a);
            let connector = TlsConnector::from(Arc::new(insecure_client(None).unwrap()));
            let connect = connector.connect(ServerName::try_from(name).unwrap(), b);
            tokio::join!(accept, connect).1.is_ok()
        };
        assert!(shakes("localhost", true).await && shakes("127.0.0.1", true).await);
        assert!(!shakes("else.example", true).await && shakes("else.example", false).await);
    }

    #[tokio::test]
    async fn leaf_certificate_can_be_trusted_directly() {
        let key = rcgen::KeyPair::generate().unwrap();
        let signed = |name: &str| {
            let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            let cert_pem = params.self_signed(&key).unwrap().pem();
            Credential { cert_pem, key_pem: key.serialize_pem() }
        };
        let right = signed("127.0.0.1");
        let wrong = signed("192.0.2.1");
        let presented = |credential: &Credential, known: &Credential| {
            let server = server(credential, None).unwrap();
            handshake(server, third_party_client(None, &known.cert_pem).unwrap())
        };
        assert!(presented(&right, &right).await.0);
        assert!(!presented(&wrong, &wrong).await.0, "name mismatch");
        assert!(!presented(&right, &wrong).await.0, "untrusted certificate");
        let pki = Pki::load_or_create(None).unwrap();
        let client = third_party_client(None, pki.ca_pem()).unwrap();
        assert!(handshake(server(&server_credential(&pki), None).unwrap(), client).await.0);
    }

    #[tokio::test]
    async fn rejects_peers_without_a_certificate() {
        let pki = Pki::load_or_create(None).unwrap();
        let serve = mutual_server(&server_credential(&pki), pki.ca_pem()).unwrap();
        let (_, accepted) = handshake(serve, client(None, pki.ca_pem()).unwrap()).await;
        assert_eq!(accepted, None);
    }
}
