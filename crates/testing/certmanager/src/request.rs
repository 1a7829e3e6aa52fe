//! A Certificate's spec, checked and translated into the contents of an X.509 certificate. Defaults are those of
//! [cert-manager](https://cert-manager.io/docs/reference/api-docs/#cert-manager.io/v1.CertificateSpec).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use coracle_api::time::parse_duration;
use coracle_client::ObjectKey;
use kube::api::DynamicObject;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose as Extended,
    IsCa, KeyUsagePurpose as Usage, SanType,
};
use serde::{Deserialize, Serialize};

use crate::keys::{Algorithm, Encoding};
use crate::objects::{CLUSTER_ISSUER, GROUP, ISSUER, NotReady, decode_spec};

const DURATION_DEFAULT: Duration = Duration::from_secs(90 * 24 * 3600);
/// Shorter lifetimes are rejected, as by cert-manager.
const DURATION_MIN: Duration = Duration::from_secs(3600);
/// The shortest time between two renewals, so that no spec keeps the controller busy.
const RENEW_AFTER_MIN: Duration = Duration::from_secs(60);

/// A valid Certificate.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) spec: Spec,
    /// Without a namespace for a ClusterIssuer.
    pub(crate) issuer: ObjectKey,
    /// Everything but the validity period and the serial number.
    pub(crate) params: CertificateParams,
    pub(crate) algorithm: Algorithm,
    pub(crate) duration: Duration,
    /// The age at which the certificate is renewed.
    pub(crate) renew_after: Duration,
}

/// The supported fields of a Certificate.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) secret_name: String,
    pub(crate) secret_template: SecretTemplate,
    pub(crate) issuer_ref: IssuerRef,
    pub(crate) private_key: PrivateKey,
    common_name: String,
    subject: Subject,
    dns_names: Vec<String>,
    ip_addresses: Vec<IpAddr>,
    uris: Vec<String>,
    email_addresses: Vec<String>,
    duration: Option<String>,
    renew_before: Option<String>,
    renew_before_percentage: Option<u32>,
    #[serde(rename = "isCA")]
    is_ca: bool,
    usages: Vec<String>,
    /// These two concern only CertificateRequests, which this controller does not create.
    revision_history_limit: Option<u32>,
    encode_usages_in_request: Option<bool>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SecretTemplate {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct IssuerRef {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) group: String,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct PrivateKey {
    algorithm: String,
    size: u32,
    pub(crate) encoding: Encoding,
    pub(crate) rotation_policy: RotationPolicy,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum RotationPolicy {
    #[default]
    Always,
    Never,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Subject {
    countries: Vec<String>,
    provinces: Vec<String>,
    localities: Vec<String>,
    street_addresses: Vec<String>,
    postal_codes: Vec<String>,
    organizations: Vec<String>,
    organizational_units: Vec<String>,
}

impl Request {
    /// Checks a Certificate.
    pub(crate) fn of(certificate: &DynamicObject) -> Result<Self, NotReady> {
        let spec: Spec = decode_spec(certificate)?;
        if spec.secret_name.is_empty() || spec.issuer_ref.name.is_empty() {
            return Err(NotReady::invalid("secretName and issuerRef.name are required"));
        }
        let issuer = spec.issuer_ref.key(certificate.metadata.namespace.as_deref().unwrap_or_default())?;
        let (duration, renew_after) = spec.lifetime()?;
        let params = spec.params()?;
        let algorithm = spec.private_key.algorithm()?;
        Ok(Self { spec, issuer, params, algorithm, duration, renew_after })
    }
}

impl Spec {
    fn lifetime(&self) -> Result<(Duration, Duration), NotReady> {
        let parse = |text: &Option<String>| {
            text.as_deref()
                .map(parse_duration)
                .transpose()
                .map_err(|error| NotReady::invalid(error.to_string()))
        };
        let duration = parse(&self.duration)?.unwrap_or(DURATION_DEFAULT);
        if duration < DURATION_MIN {
            return Err(NotReady::invalid("invalid duration: expected at least 1h"));
        }
        let share = self.renew_before_percentage.map(|percent| (duration / 100).saturating_mul(percent));
        let before = parse(&self.renew_before)?.or(share).unwrap_or(duration / 3);
        if before >= duration {
            return Err(NotReady::invalid("invalid renewBefore: expected less than the duration"));
        }
        Ok((duration, (duration - before).max(RENEW_AFTER_MIN)))
    }

    fn params(&self) -> Result<CertificateParams, NotReady> {
        let mut params = CertificateParams::default();
        params.distinguished_name = self.distinguished_name()?;
        params.subject_alt_names =
            self.alternative_names().map_err(|_| NotReady::invalid("invalid name: expected ASCII"))?;
        if self.common_name.is_empty() && params.subject_alt_names.is_empty() {
            let fields = "commonName, dnsNames, ipAddresses, uris and emailAddresses";
            return Err(NotReady::invalid(format!("at least one of {fields} is required")));
        }
        params.is_ca =
            if self.is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::ExplicitNoCa };
        if self.usages.is_empty() {
            params.key_usages = vec![Usage::DigitalSignature, Usage::KeyEncipherment];
        }
        params.key_usages.extend(self.is_ca.then_some(Usage::KeyCertSign));
        self.usages.iter().try_for_each(|usage| add_usage(&mut params, usage))?;
        Ok(params)
    }

    fn distinguished_name(&self) -> Result<DistinguishedName, NotReady> {
        let subject = &self.subject;
        let mut name = DistinguishedName::new();
        for (attribute, values) in [
            (DnType::CountryName, &subject.countries),
            (DnType::StateOrProvinceName, &subject.provinces),
            (DnType::LocalityName, &subject.localities),
            (DnType::CustomDnType(vec![2, 5, 4, 9]), &subject.street_addresses),
            (DnType::CustomDnType(vec![2, 5, 4, 17]), &subject.postal_codes),
            (DnType::OrganizationName, &subject.organizations),
            (DnType::OrganizationalUnitName, &subject.organizational_units),
        ] {
            match values.as_slice() {
                [] => {}
                [value] => name.push(attribute, value.as_str()),
                _ => return Err(NotReady::unsupported("several values in one field of the subject")),
            }
        }
        if !self.common_name.is_empty() {
            name.push(DnType::CommonName, self.common_name.as_str());
        }
        Ok(name)
    }

    fn alternative_names(&self) -> Result<Vec<SanType>, rcgen::Error> {
        let hosts = self.dns_names.iter().map(|name| name.as_str().try_into().map(SanType::DnsName));
        let uris = self.uris.iter().map(|uri| uri.as_str().try_into().map(SanType::URI));
        let emails =
            self.email_addresses.iter().map(|email| email.as_str().try_into().map(SanType::Rfc822Name));
        let addresses = self.ip_addresses.iter().map(|address| Ok(SanType::IpAddress(*address)));
        hosts.chain(uris).chain(emails).chain(addresses).collect()
    }
}

fn add_usage(params: &mut CertificateParams, usage: &str) -> Result<(), NotReady> {
    let usages = &mut params.key_usages;
    let extended = &mut params.extended_key_usages;
    match usage {
        "signing" | "digital signature" => usages.push(Usage::DigitalSignature),
        "content commitment" => usages.push(Usage::ContentCommitment),
        "key encipherment" => usages.push(Usage::KeyEncipherment),
        "key agreement" => usages.push(Usage::KeyAgreement),
        "data encipherment" => usages.push(Usage::DataEncipherment),
        "cert sign" => usages.push(Usage::KeyCertSign),
        "crl sign" => usages.push(Usage::CrlSign),
        "any" => extended.push(Extended::Any),
        "server auth" => extended.push(Extended::ServerAuth),
        "client auth" => extended.push(Extended::ClientAuth),
        "code signing" => extended.push(Extended::CodeSigning),
        "email protection" | "s/mime" => extended.push(Extended::EmailProtection),
        "timestamping" => extended.push(Extended::TimeStamping),
        "ocsp signing" => extended.push(Extended::OcspSigning),
        _ => return Err(NotReady::unsupported(&format!("the usage {usage:?}"))),
    }
    Ok(())
}

impl IssuerRef {
    fn key(&self, namespace: &str) -> Result<ObjectKey, NotReady> {
        let Self { name, kind, group } = self;
        let is_ours = group.is_empty() || group == GROUP;
        if is_ours && (kind.is_empty() || kind == ISSUER.name) {
            Ok(ObjectKey::new(namespace, name))
        } else if is_ours && kind == CLUSTER_ISSUER.name {
            Ok(ObjectKey::new("", name))
        } else {
            Err(NotReady::unsupported(&format!("external issuers ({kind}.{group})")))
        }
    }
}

impl PrivateKey {
    fn algorithm(&self) -> Result<Algorithm, NotReady> {
        match (self.algorithm.as_str(), self.size) {
            ("" | "RSA", 0) => Ok(Algorithm::Rsa(2048)),
            ("" | "RSA", bits @ (2048 | 3072 | 4096)) => Ok(Algorithm::Rsa(bits)),
            ("ECDSA", 0 | 256) => Ok(Algorithm::P256),
            ("ECDSA", 384) => Ok(Algorithm::P384),
            ("Ed25519", _) => Ok(Algorithm::Ed25519),
            (name, size) => {
                Err(NotReady::unsupported(&format!("keys of algorithm {name:?} and size {size}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn request(fields: &Value) -> Result<Request, NotReady> {
        let mut spec = json!({ "secretName": "s", "issuerRef": { "name": "i" }, "dnsNames": ["a.test"] });
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        Request::of(
            &serde_json::from_value(json!({ "metadata": { "namespace": "n" }, "spec": spec })).unwrap(),
        )
    }

    #[test]
    fn applies_defaults() {
        let request = request(&json!({})).unwrap();
        assert_eq!((request.issuer, request.algorithm), (ObjectKey::new("n", "i"), Algorithm::Rsa(2048)));
        assert_eq!(request.renew_after, Duration::from_secs(60 * 24 * 3600));
    }

    #[test]
    fn names_what_is_invalid_or_unsupported() {
        for (fields, reason, message) in [
            (json!({ "keystores": {} }), "Unsupported", "the field `keystores`"),
            (json!({ "issuerRef": { "name": "i", "kind": "X", "group": "y" } }), "Unsupported", "(X.y)"),
            (json!({ "privateKey": { "algorithm": "ECDSA", "size": 521 } }), "Unsupported", "size 521"),
            (json!({ "subject": { "organizations": ["a", "b"] } }), "Unsupported", "several values"),
            (json!({ "usages": ["ipsec user"] }), "Unsupported", "ipsec user"),
            (json!({ "dnsNames": [] }), "InvalidSpec", "at least one of"),
            (json!({ "dnsNames": ["é"] }), "InvalidSpec", "ASCII"),
            (json!({ "ipAddresses": ["x"] }), "InvalidSpec", "IP address"),
            (json!({ "duration": "59m" }), "InvalidSpec", "at least 1h"),
            (json!({ "renewBeforePercentage": 100 }), "InvalidSpec", "renewBefore"),
        ] {
            let problem = request(&fields).unwrap_err();
            assert!(problem.reason == reason && problem.message.contains(message), "{fields}: {problem:?}");
        }
    }
}
