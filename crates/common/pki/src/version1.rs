//! Client certificates in X.509 version 1, which `openssl x509 -req` creates and Go accepts.
//!
//! webpki parses only version 3. A version 1 certificate has the same fields as a version 3 certificate without
//! extensions, except for the version number. So [`upgrade`] inserts that number, and the signature algorithms
//! also try each message without it. Everything else is still checked by webpki: the chain, validity periods, CA
//! and name constraints, and the proof that the client has the key.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer as _};

const SEQUENCE_TAG: u8 = 0x30;
/// The tag of the serial number, which is the first field in version 1.
const INTEGER_TAG: u8 = 0x02;
/// The field `version [0] EXPLICIT INTEGER` with the value for version 3 (RFC 5280, section 4.1).
const VERSION_3: [u8; 5] = [0xa0, 0x03, 0x02, 0x01, 0x02];

/// Returns `provider` with signature algorithms that also verify [upgraded](upgrade) certificates.
pub(crate) fn with_algorithms(provider: CryptoProvider) -> Arc<CryptoProvider> {
    // The process has only one set of algorithms.
    static WRAPPED: OnceLock<Vec<EitherVersion>> = OnceLock::new();
    static ALL: OnceLock<Vec<&dyn SignatureVerificationAlgorithm>> = OnceLock::new();
    let algorithms = provider.signature_verification_algorithms;
    let wrapped = WRAPPED.get_or_init(|| algorithms.all.iter().copied().map(EitherVersion).collect());
    let all =
        ALL.get_or_init(|| wrapped.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect());
    // Handshake signatures use `mapping`, which is unchanged.
    let signature_verification_algorithms = WebPkiSupportedAlgorithms { all, ..algorithms };
    Arc::new(CryptoProvider { signature_verification_algorithms, ..provider })
}

/// Rewrites a version 1 certificate as version 3, keeping its signature. Returns any other unchanged.
pub(crate) fn upgrade<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    let upgraded = || {
        let (signed, signature) = split_sequence(whole_sequence(certificate)?)?;
        (signed.first() == Some(&INTEGER_TAG))
            .then(|| sequence(&[&sequence(&[&VERSION_3, signed]), signature]))
    };
    upgraded().map_or_else(|| CertificateDer::from(certificate.as_ref()), CertificateDer::from)
}

/// Reverses [`upgrade`] for the signed part of a certificate.
fn downgrade(signed: &[u8]) -> Option<Vec<u8>> {
    Some(sequence(&[whole_sequence(signed)?.strip_prefix(&VERSION_3)?]))
}

/// Splits DER into the content of its first element, which must be a sequence, and the rest.
fn split_sequence(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, element) = Any::from_der(der).ok()?;
    (der.first() == Some(&SEQUENCE_TAG)).then_some((element.data, rest))
}

fn whole_sequence(der: &[u8]) -> Option<&[u8]> {
    split_sequence(der).filter(|(_, rest)| rest.is_empty()).map(|(content, _)| content)
}

/// Encodes a DER sequence.
fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    match length {
        [] | [0..0x80] => [&[SEQUENCE_TAG, content.len() as u8][..], &content].concat(),
        _ => [&[SEQUENCE_TAG, 0x80 | length.len() as u8][..], length, &content].concat(),
    }
}

/// Verifies a certificate's signature as it is, or else as that of an upgraded certificate.
#[derive(Debug)]
struct EitherVersion(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for EitherVersion {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0
            .verify_signature(key, message, signature)
            .or_else(|error| self.0.verify_signature(key, &downgrade(message).ok_or(error)?, signature))
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Upgrades the client's own certificate for a verifier that was built [`with_algorithms`].
#[derive(Debug)]
pub(crate) struct Upgrading(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for Upgrading {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.0.verify_client_cert(&upgrade(end_entity), intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, &upgrade(cert), dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, &upgrade(cert), dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SigningKey as _,
    };
    use rustls::pki_types::ServerName;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, SupportedProtocolVersion};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::{Credential, Subject, tls};

    type Ca = CertifiedIssuer<'static, KeyPair>;

    fn named(name: &str, is_ca: IsCa) -> CertificateParams {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        params
    }

    fn ca(name: &str, parent: Option<&Ca>) -> Ca {
        let params = named(name, IsCa::Ca(BasicConstraints::Unconstrained));
        let key = KeyPair::generate().unwrap();
        match parent {
            Some(parent) => Ca::signed_by(params, key, parent).unwrap(),
            None => Ca::self_signed(params, key).unwrap(),
        }
    }

    /// Issues a version 1 certificate, followed by its issuer's.
    fn issue(ca: &Ca, expiry_year: i32) -> CertifiedKey {
        let mut params = named("user", IsCa::NoCa);
        let key = KeyPair::generate().unwrap();
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let template = params.signed_by(&key, ca).unwrap();
        let (fields, rest) = split_sequence(whole_sequence(template.der()).unwrap()).unwrap();
        let signed = downgrade(&sequence(&[fields])).unwrap();
        let signature = ca.key().sign(&signed).unwrap();
        let algorithm = sequence(&[split_sequence(rest).unwrap().0]);
        let der = sequence(&[&signed, &algorithm, &[0x03, signature.len() as u8 + 1, 0], &signature]);
        let cert_pem = pem::encode(&pem::Pem::new("CERTIFICATE", der)) + &ca.pem();
        tls::to_certified_key(&Credential { cert_pem, key_pem: key.serialize_pem() }).unwrap()
    }

    /// The user that a server which trusts `root` sees; `None` if it rejects the client.
    async fn user(
        root: &Ca,
        client: &CertifiedKey,
        version: &'static SupportedProtocolVersion,
    ) -> Option<String> {
        let own = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let own = Credential { cert_pem: own.cert.pem(), key_pem: own.signing_key.serialize_pem() };
        let server = tls::server(&own, Some(&root.pem())).unwrap();
        let client = ClientConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(tls::roots(&own.cert_pem).unwrap())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client.clone())));
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect =
            TlsConnector::from(Arc::new(client)).connect(ServerName::try_from("server").unwrap(), near);
        let (accepted, _connected) = tokio::join!(TlsAcceptor::from(Arc::new(server)).accept(far), connect);
        Some(
            Subject::from_certificate(&accepted.ok()?.get_ref().1.peer_certificates().unwrap()[0])
                .unwrap()
                .user,
        )
    }

    // Threat model: Forged credentials
    #[tokio::test]
    async fn version_1_client_certificates_are_fully_verified() {
        let root = ca("root", None);
        let valid = issue(&root, 4000);
        assert!(
            rustls::server::ParsedCertificate::try_from(&valid.cert[0]).is_err(),
            "webpki accepts version 1"
        );
        let mut renamed = valid.cert[0].to_vec();
        let at = renamed.windows(4).position(|window| window == b"user").unwrap();
        renamed[at..at + 4].copy_from_slice(b"boss");
        let rows = [
            ("issued by the root", valid.clone(), true),
            ("issued by an intermediate", issue(&ca("intermediate", Some(&root)), 4000), true),
            ("expired", issue(&root, 2000), false),
            ("issued by another CA of the same name", issue(&ca("root", None), 4000), false),
            ("modified", CertifiedKey::new(vec![renamed.into()], valid.key.clone()), false),
            (
                "presented with another key",
                CertifiedKey::new(valid.cert.clone(), issue(&root, 4000).key),
                false,
            ),
        ];
        for (case, client, is_accepted) in rows {
            for version in rustls::ALL_VERSIONS {
                let expected = is_accepted.then(|| "user".to_owned());
                assert_eq!(user(&root, &client, version).await, expected, "{case}, {version:?}");
            }
        }
    }
}
