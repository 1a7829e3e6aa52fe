//! Verifies a server's certificate chain with the verdicts and messages of Go's `crypto/x509`.
//!
//! A webhook must be reachable from Coracle exactly if it is from kube-apiserver, and webpki differs in both
//! directions. It reduces a trusted certificate to a name and a key, so it accepts a root that has expired or is not a
//! CA. It also rejects a leaf that is a CA. Constraints that this module cannot evaluate make a chain invalid.

mod names;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use time::OffsetDateTime;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

use crate::ecdsa_p521;

/// The number of issuers that are tried for one chain, which bounds the work and the recursion that a server can cause.
const SIGNATURE_CHECKS_MAX: usize = 100;

/// Why a server is not trusted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChainError {
    #[error("x509: malformed certificate")]
    Malformed,
    #[error("x509: unhandled critical extension")]
    CriticalExtension,
    #[error("x509: certificate has expired or is not yet valid: {0}")]
    Validity(String),
    /// The certificate does not cover the server's name.
    #[error("x509: {0}")]
    Name(String),
    #[error("x509: certificate signed by unknown authority")]
    UnknownAuthority,
    #[error(
        "x509: certificate signed by unknown authority (possibly because of {:?} while trying to verify candidate \
         authority certificate {issuer:?})",
        cause.to_string()
    )]
    InvalidAuthority { cause: Box<ChainError>, issuer: String },
    #[error("x509: invalid signature: parent certificate cannot sign this kind of certificate")]
    CannotSign,
    /// The field names the issuer's algorithm.
    #[error("x509: {0} verification failure")]
    Signature(&'static str),
    #[error("x509: cannot verify signature: insecure algorithm SHA1-RSA")]
    InsecureAlgorithm,
    #[error("x509: certificate is not authorized to sign other certificates")]
    NotCa,
    #[error("x509: too many intermediates for path length constraint")]
    PathLength,
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0}")]
    NameConstraint(String),
    #[error("x509: certificate specifies an incompatible key usage")]
    KeyUsage,
    #[error("x509: signature check attempts limit reached while verifying certificate chain")]
    TooManyChecks,
}

/// Checks that `leaf` is valid for a server called `name`, and is one of `roots` or chains to one.
pub(crate) fn verify(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), ChainError> {
    let is_root = roots.iter().any(|root| root.as_ref() == leaf.as_ref());
    let leaf = parse(leaf)?;
    let intermediates = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let roots = roots.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);

    check_usable(&leaf, now)?;
    names::check_server_name(&leaf, name)?;
    if is_root {
        return check_purpose(&[&leaf]);
    }
    Search { roots: &roots, intermediates: &intermediates, now, checks: 0 }.complete(&[&leaf])
}

pub(crate) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, ChainError> {
    let Ok(([], certificate)) = X509Certificate::from_der(der) else { return Err(ChainError::Malformed) };
    // This rules out errors from the accessors of the extensions that restrict a certificate.
    let is_well_formed = certificate.extensions_map().is_ok()
        && certificate.basic_constraints().is_ok()
        && certificate.key_usage().is_ok()
        && certificate.extended_key_usage().is_ok()
        && certificate.name_constraints().is_ok()
        && certificate.extensions().iter().all(names::is_fully_parsed)
        && (certificate.version() == X509Version::V3 || certificate.extensions().is_empty())
        && certificate.subject_alternative_name().is_ok()
        && certificate.signature_algorithm == certificate.tbs_certificate.signature;
    if is_well_formed { Ok(certificate) } else { Err(ChainError::Malformed) }
}

/// A depth-first search for a path to a root.
struct Search<'a> {
    roots: &'a [X509Certificate<'a>],
    intermediates: &'a [X509Certificate<'a>],
    /// In Unix seconds.
    now: i64,
    checks: usize,
}

impl<'a> Search<'a> {
    /// Succeeds if `chain`, which starts with the leaf, can be extended to a valid one.
    fn complete(&mut self, chain: &[&'a X509Certificate<'a>]) -> Result<(), ChainError> {
        let child = chain.last().ok_or(ChainError::UnknownAuthority)?;
        let roots = self.roots.iter().map(|root| (root, true));
        let intermediates = self.intermediates.iter().map(|intermediate| (intermediate, false));

        let mut failure = ChainError::UnknownAuthority;
        for (issuer, is_root) in roots.chain(intermediates) {
            let is_repeated = chain.iter().any(|known| is_same_entity(known, issuer));
            if issuer.subject().as_raw() != child.issuer().as_raw() || is_repeated {
                continue;
            }
            self.checks += 1;
            if self.checks > SIGNATURE_CHECKS_MAX {
                return Err(ChainError::TooManyChecks);
            }

            if let Err(cause) = check_signature(child, issuer) {
                if failure == ChainError::UnknownAuthority {
                    let name = issuer.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
                    let issuer = name.unwrap_or_default().to_owned();
                    failure = ChainError::InvalidAuthority { cause: Box::new(cause), issuer };
                }
                continue;
            }
            let longer = [chain, &[issuer]].concat();
            // Name constraints are expensive, so they are evaluated only after the issuer has proved to be trusted.
            let outcome = check_issuer(issuer, is_root, chain, self.now)
                .and_then(|()| if is_root { check_purpose(&longer) } else { self.complete(&longer) })
                .and_then(|()| names::check_constraints(issuer, chain));
            match outcome {
                Ok(()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

fn is_same_entity(one: &X509Certificate<'_>, other: &X509Certificate<'_>) -> bool {
    one.subject().as_raw() == other.subject().as_raw()
        && one.public_key().raw == other.public_key().raw
        && names::alternative_names(one) == names::alternative_names(other)
}

/// Checks what applies to every certificate of a chain, including the root.
fn check_usable(certificate: &X509Certificate<'_>, now: i64) -> Result<(), ChainError> {
    if certificate.extensions().iter().any(|extension| is_binding(extension) && !is_understood(extension)) {
        return Err(ChainError::CriticalExtension);
    }
    let start = certificate.validity().not_before.timestamp();
    let end = certificate.validity().not_after.timestamp();
    if (start..=end).contains(&now) {
        return Ok(());
    }
    let limit =
        if now < start { format!("before {}", rfc3339(start)) } else { format!("after {}", rfc3339(end)) };
    Err(ChainError::Validity(format!("current time {} is {limit}", rfc3339(now))))
}

/// Go enforces a required policy even if its extension is not critical.
fn is_binding(extension: &X509Extension<'_>) -> bool {
    extension.critical
        || matches!(extension.parsed_extension(),
            ParsedExtension::PolicyConstraints(constraints) if constraints.require_explicit_policy.is_some())
}

fn is_understood(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::NameConstraints(constraints) => names::are_understood(constraints),
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::SubjectAlternativeName(_) => true,
        _ => false,
    }
}

fn rfc3339(seconds: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return seconds.to_string() };
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}

/// Checks that `issuer` may sign certificates, and has signed `child`.
fn check_signature(child: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> Result<(), ChainError> {
    // Versions before 3 have no extensions with which to declare a CA.
    let may_be_ca =
        issuer.is_ca() || issuer.version() == X509Version::V1 || issuer.version() == X509Version::V2;
    let usage = issuer.key_usage().map_err(|_| ChainError::Malformed)?;
    if !may_be_ca || usage.is_some_and(|usage| usage.value.flags != 0 && !usage.value.key_cert_sign()) {
        return Err(ChainError::CannotSign);
    }
    if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&child.signature_algorithm.algorithm) {
        return Err(ChainError::InsecureAlgorithm);
    }
    if ecdsa_p521::has_signed(issuer, child) {
        return Ok(());
    }
    child.verify_signature(Some(issuer.public_key())).map_err(|_| {
        ChainError::Signature(match issuer.public_key().parsed() {
            Ok(x509_parser::public_key::PublicKey::EC(_)) => "ECDSA",
            _ => "signature",
        })
    })
}

/// Checks that `issuer` may vouch for the certificates `below` it.
fn check_issuer(
    issuer: &X509Certificate<'_>,
    is_root: bool,
    below: &[&X509Certificate<'_>],
    now: i64,
) -> Result<(), ChainError> {
    check_usable(issuer, now)?;
    if !is_root && !issuer.is_ca() {
        return Err(ChainError::NotCa);
    }
    let constraints = issuer.basic_constraints().map_err(|_| ChainError::Malformed)?;
    let limit = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    let intermediates = below.len().saturating_sub(1) as u64;
    if limit.is_some_and(|limit| intermediates > u64::from(limit)) {
        return Err(ChainError::PathLength);
    }
    Ok(())
}

/// Checks that every certificate with an extended key usage allows server authentication.
fn check_purpose(chain: &[&X509Certificate<'_>]) -> Result<(), ChainError> {
    for certificate in chain {
        let usage = certificate.extended_key_usage().map_err(|_| ChainError::Malformed)?;
        if usage.is_some_and(|usage| !usage.value.any && !usage.value.server_auth) {
            return Err(ChainError::KeyUsage);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, CustomExtension, IsCa, Issuer, KeyPair};

    const NAME_CONSTRAINTS: [u64; 4] = [2, 5, 29, 30];
    const POLICY_CONSTRAINTS: [u64; 4] = [2, 5, 29, 36];

    /// Verifies a certificate for `name` as that of `10.0.0.1`. Its CA has a non-critical `extension`.
    fn verdict(name: &str, extension: Option<(&[u64], &[u8])>) -> Result<(), ChainError> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .custom_extensions
            .extend(extension.map(|(id, der)| CustomExtension::from_oid_content(id, der.into())));
        let key = KeyPair::generate().unwrap();
        let root = params.self_signed(&key).unwrap();
        let leaf = CertificateParams::new([name.to_owned()]).unwrap();
        let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(params, key)).unwrap();
        verify(leaf.der(), &[], &[root.der().clone()], &"10.0.0.1".try_into().unwrap(), UnixTime::now())
    }

    /// Each file has a leaf for 127.0.0.1 and its CA, from `openssl req -x509`. rcgen cannot generate such keys.
    #[test]
    fn verifies_rsa_and_p521_signatures() {
        use rustls::pki_types::pem::PemObject as _;

        for pem in
            [include_str!("server_chain/testdata/rsa.pem"), include_str!("server_chain/testdata/p521.pem")]
        {
            let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect();
            // 2030-01-01.
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_hours(525_960));
            let verdict = |leaf: &CertificateDer<'_>| {
                verify(leaf, &[], &chain[1..], &"127.0.0.1".try_into().unwrap(), now)
            };
            assert_eq!(verdict(&chain[0]), Ok(()));

            let mut forged = chain[0].to_vec();
            *forged.last_mut().unwrap() ^= 1;
            assert!(matches!(verdict(&forged.into()), Err(ChainError::InvalidAuthority { .. })));
        }
    }

    #[test]
    fn constraints_cannot_be_evaded() {
        assert_eq!(verdict("10.0.0.1", None), Ok(()));

        let excluded = [0xa1, 12, 0x30, 10, 0x87, 8, 10, 0, 0, 0, 255, 0, 0, 0];
        let only_excluded = [&[0x30, 14], &excluded[..]].concat();
        let constraints = Some((&NAME_CONSTRAINTS[..], &only_excluded[..]));
        assert!(matches!(verdict("10.0.0.1", constraints), Err(ChainError::NameConstraint(_))));
        assert!(matches!(verdict("::ffff:10.0.0.1", constraints), Err(ChainError::Name(_))));

        let after_empty_list = [&[0x30, 16, 0xa0, 0], &excluded[..]].concat();
        assert_eq!(
            verdict("10.0.0.1", Some((&NAME_CONSTRAINTS, &after_empty_list))),
            Err(ChainError::Malformed)
        );

        let requires_policy = [0x30, 3, 0x80, 1, 0];
        assert_eq!(
            verdict("10.0.0.1", Some((&POLICY_CONSTRAINTS, &requires_policy))),
            Err(ChainError::CriticalExtension)
        );
    }
}
