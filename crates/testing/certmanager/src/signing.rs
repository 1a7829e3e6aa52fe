//! Signs X.509 certificates, with their own key or with that of a CA.

use std::time::Duration;

use jiff::Timestamp;
use rcgen::{Issuer, KeyPair, SerialNumber};
use time::OffsetDateTime;
use x509_parser::parse_x509_certificate;

use crate::keys::{self, KeyError, encode_pem};
use crate::request::{Request, RotationPolicy};

const CERTIFICATE_LABEL: &str = "CERTIFICATE";

/// What an issuer signs with.
pub(crate) enum Signer {
    SelfSigned,
    Ca(Box<Authority>),
}

/// A CA's certificates and key.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's chain without its root, which follows each certificate that it issues.
    intermediates_pem: String,
    root_pem: Vec<u8>,
}

/// Why a Secret does not hold a usable CA.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthorityError {
    #[error("tls.crt has no valid certificate")]
    Certificate,
    #[error("the certificate is not a CA")]
    NotCa,
    #[error("tls.key has no RSA, ECDSA P-256, ECDSA P-384 or Ed25519 key")]
    Key,
    #[error("tls.key does not match tls.crt")]
    Mismatch,
}

/// The contents of a certificate's Secret, as PEM.
#[derive(Clone)]
pub(crate) struct Bundle {
    pub(crate) chain: Vec<u8>,
    pub(crate) key: Vec<u8>,
    pub(crate) ca: Vec<u8>,
}

impl Authority {
    /// Loads PEM files. If `root` is empty, the last certificate of the chain takes its place.
    pub(crate) fn load(chain: &[u8], key: &[u8], root: &[u8]) -> Result<Self, AuthorityError> {
        let blocks = certificate_blocks(chain);
        let (first, last) = blocks.first().zip(blocks.last()).ok_or(AuthorityError::Certificate)?;
        let (_, own) = parse_x509_certificate(first).map_err(|_| AuthorityError::Certificate)?;
        if !own.is_ca() {
            return Err(AuthorityError::NotCa);
        }
        let key = keys::decode(key).ok_or(AuthorityError::Key)?;
        if *own.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(AuthorityError::Mismatch);
        }
        let is_intermediate = |der: &&Vec<u8>| {
            parse_x509_certificate(der)
                .is_ok_and(|(_, certificate)| certificate.subject().as_raw() != certificate.issuer().as_raw())
        };
        let intermediates = blocks.iter().filter(is_intermediate);
        Ok(Self {
            issuer: Issuer::from_ca_cert_pem(&encode_pem(CERTIFICATE_LABEL, first), key)
                .map_err(|_| AuthorityError::Certificate)?,
            intermediates_pem: intermediates.map(|der| encode_pem(CERTIFICATE_LABEL, der)).collect(),
            root_pem: if root.is_empty() {
                encode_pem(CERTIFICATE_LABEL, last).into()
            } else {
                root.to_vec()
            },
        })
    }
}

impl Signer {
    /// Issues a certificate that is valid from `now`. Blocks while it generates a key.
    pub(crate) fn issue(
        &self,
        request: &Request,
        old_key: &[u8],
        now: Timestamp,
    ) -> Result<Bundle, KeyError> {
        let algorithm = request.algorithm;
        let settings = &request.spec.private_key;
        let reused = keys::decode(old_key)
            .filter(|key| settings.rotation_policy == RotationPolicy::Never && algorithm.matches(key));
        let key = reused.map_or_else(|| algorithm.generate(), Ok)?;
        let mut params = request.params.clone();
        params.not_before = OffsetDateTime::from_unix_timestamp(now.as_second())?;
        params.not_after = params.not_before + Duration::from_secs(request.duration.as_secs());
        params.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
        let (chain, ca) = match self {
            Self::SelfSigned => {
                let own = params.self_signed(&key)?.pem();
                (own.clone(), own.into_bytes())
            }
            Self::Ca(ca) => {
                params.use_authority_key_identifier_extension = true;
                (params.signed_by(&key, &ca.issuer)?.pem() + &ca.intermediates_pem, ca.root_pem.clone())
            }
        };
        Ok(Bundle { chain: chain.into(), key: algorithm.encode(&key, settings.encoding)?.into(), ca })
    }
}

impl Bundle {
    /// The start and the end of the certificate's validity period; `None` if it is malformed.
    pub(crate) fn validity(&self) -> Option<(Timestamp, Timestamp)> {
        let blocks = certificate_blocks(&self.chain);
        let (_, certificate) = parse_x509_certificate(blocks.first()?).ok()?;
        let period = certificate.validity();
        let [start, end] =
            [period.not_before, period.not_after].map(|time| Timestamp::from_second(time.timestamp()));
        start.ok().zip(end.ok())
    }
}

/// The certificates of a PEM file, as DER; none if the file is malformed.
fn certificate_blocks(text: &[u8]) -> Vec<Vec<u8>> {
    let blocks = pem::parse_many(text).unwrap_or_default().into_iter();
    blocks.filter(|block| block.tag() == CERTIFICATE_LABEL).map(pem::Pem::into_contents).collect()
}
