//! Compares whether an API server trusts a webhook that has generated certificates.

use anyhow::{Result, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use proptest::strategy::BoxedStrategy;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::grammar;
use super::webhook::{HttpResponse, Reply, Server};
use crate::cluster::{Cluster, JSON};
use crate::difference::Difference;
use crate::suite::Suite;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
/// The name of the webhook's Service. Every leaf has it as its common name, which must not count.
const SERVICE_NAME: &str = "hook.certificates.svc";
/// An object identifier that is reserved for examples (RFC 5612).
const UNKNOWN_EXTENSION: [u64; 8] = [1, 3, 6, 1, 4, 1, 32473, 1];
/// The status which shows that the webhook was reached. Otherwise, it is 500.
const DENIED: u16 = 400;

pub struct Certificates;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Case {
    /// `service` or `address`.
    host: String,
    /// Each is a [`Template`], and is signed by the next. The last one is self-signed.
    chain: Vec<Map<String, Value>>,
    /// The indexes of the certificates in `caBundle`.
    trusted: Vec<usize>,
    /// The indexes of the certificates that the webhook sends.
    sent: Vec<usize>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    bundle_prefix: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Template {
    names: Vec<String>,
    /// `None` omits the basic constraints.
    is_ca: Option<bool>,
    path_length: Option<u8>,
    key_usages: Vec<String>,
    purposes: Vec<String>,
    /// The start and the end of the validity period.
    years: Option<[i32; 2]>,
    permitted: Vec<String>,
    excluded: Vec<String>,
    unknown_extension: Option<String>,
    algorithm: String,
    /// Whether it signs with a key other than the one in its certificate.
    is_forged: bool,
}

impl Suite for Certificates {
    type Case = Case;

    const NAME: &'static str = "certificates";
    const CASES_PER_SEED: usize = 80;
    const CONCURRENCY: usize = 8;

    async fn cases(_kubernetes: &Cluster) -> Result<BoxedStrategy<Case>> {
        grammar::cases(include_str!("certificates.grammar"))
    }

    fn label(case: &Case) -> String {
        case.host.clone()
    }

    async fn prepare(cluster: &Cluster) -> Result<()> {
        cluster.create_namespace("certificates").await?;
        let service = json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
        cluster.create("/api/v1/namespaces/certificates/services", &service).await.map(drop)
    }

    async fn observe(cluster: &Cluster, case: &Case) -> Result<Value> {
        let (chain, key) = issue(&case.chain)?;
        let sent = case.sent.iter().map(|index| chain[*index].der().clone()).collect();
        let server = Server::start(sent, &key, deny).await?;

        let bundle: String = case.trusted.iter().map(|index| chain[*index].pem()).collect();
        let mut client = json!({"caBundle": STANDARD.encode(format!("{}{bundle}", case.bundle_prefix))});
        if case.host == "service" {
            client["service"] = json!({"namespace": "certificates", "name": "hook", "port": server.port});
        } else {
            client["url"] = format!("https://127.0.0.1:{}", server.port).into();
        }
        let name = cluster.unique_name();
        let webhook = json!({
            "name": "hook.example.com",
            "clientConfig": client,
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 30,
            "objectSelector": {"matchLabels": {"case": name}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
        });
        cluster.create(CONFIGURATIONS, &json!({"metadata": {"name": name}, "webhooks": [webhook]})).await?;

        let object = json!({"metadata": {"name": "a", "labels": {"case": name}}});
        let path = "/api/v1/namespaces/certificates/configmaps?dryRun=All";
        let outcome = std::cell::RefCell::new(Value::Null);
        let is_called = async || {
            let response = cluster.send(Method::POST, path, JSON, &object).await?;
            ensure!(!response.is_success(), "the webhook was not called");
            outcome.replace(response.outcome());
            Ok(())
        };
        cluster.wait_for("the webhook", is_called).await?;
        cluster.delete(&format!("{CONFIGURATIONS}/{name}")).await?;

        let mut outcome = outcome.take();
        let message = outcome["message"].as_str().unwrap_or_default();
        outcome["message"] = message.replace(&format!(":{}", server.port), ":PORT").into();
        Ok(outcome)
    }

    /// Only Coracle has trusted the certificates.
    fn blocks_release(difference: &Difference, _kubernetes: &Value) -> bool {
        difference.path == "/code" && difference.actual == DENIED
    }
}

fn deny(_uri: &http::Uri, review: Value) -> Result<HttpResponse> {
    Reply::default().to(&review, json!({"allowed": false}))
}

/// Returns the certificates, and the key of the first.
fn issue(templates: &[Map<String, Value>]) -> Result<(Vec<rcgen::Certificate>, KeyPair)> {
    let mut chain = Vec::new();
    let mut issuer: Option<Issuer<'_, KeyPair>> = None;
    for (index, template) in templates.iter().enumerate().rev() {
        let template: Template = serde_json::from_value(template.clone().into())?;
        let mut params = template.params()?;
        let name = if index == 0 { SERVICE_NAME.to_owned() } else { format!("CA {index}") };
        params.distinguished_name.push(DnType::CommonName, name);

        let key = template.key()?;
        let certificate = match &issuer {
            Some(issuer) => params.signed_by(&key, issuer)?,
            None => params.self_signed(&key)?,
        };
        chain.insert(0, certificate);
        if index == 0 {
            return Ok((chain, key));
        }
        // rcgen would reject an issuer without the key usage for certificates.
        params.key_usages.clear();
        issuer = Some(Issuer::new(params, if template.is_forged { template.key()? } else { key }));
    }
    bail!("the chain is empty")
}

impl Template {
    fn key(&self) -> Result<KeyPair> {
        Ok(KeyPair::generate_for(match self.algorithm.as_str() {
            "Ed25519" => &rcgen::PKCS_ED25519,
            "P-384" => &rcgen::PKCS_ECDSA_P384_SHA384,
            _ => &rcgen::PKCS_ECDSA_P256_SHA256,
        })?)
    }

    fn params(&self) -> Result<CertificateParams> {
        let mut params = CertificateParams::new(self.names.clone())?;
        params.is_ca = match (self.is_ca, self.path_length) {
            (None, _) => IsCa::NoCa,
            (Some(false), _) => IsCa::ExplicitNoCa,
            (Some(true), None) => IsCa::Ca(BasicConstraints::Unconstrained),
            (Some(true), Some(length)) => IsCa::Ca(BasicConstraints::Constrained(length)),
        };
        params.key_usages.extend(self.key_usages.iter().map(|usage| match usage.as_str() {
            "keyCertSign" => KeyUsagePurpose::KeyCertSign,
            _ => KeyUsagePurpose::DigitalSignature,
        }));
        params.extended_key_usages.extend(self.purposes.iter().map(|purpose| match purpose.as_str() {
            "server" => ExtendedKeyUsagePurpose::ServerAuth,
            "client" => ExtendedKeyUsagePurpose::ClientAuth,
            _ => ExtendedKeyUsagePurpose::Any,
        }));
        if let Some([start, end]) = self.years {
            params.not_before = date_time_ymd(start, 1, 1);
            params.not_after = date_time_ymd(end, 1, 1);
        }
        if !self.permitted.is_empty() || !self.excluded.is_empty() {
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: subtrees(&self.permitted)?,
                excluded_subtrees: subtrees(&self.excluded)?,
            });
        }
        if let Some(criticality) = &self.unknown_extension {
            // The content is an ASN.1 NULL.
            let mut extension = CustomExtension::from_oid_content(&UNKNOWN_EXTENSION, vec![5, 0]);
            extension.set_criticality(criticality == "critical");
            params.custom_extensions.push(extension);
        }
        Ok(params)
    }
}

fn subtrees(names: &[String]) -> Result<Vec<GeneralSubtree>> {
    let subtree = |name: &String| {
        if !name.contains('/') {
            return Ok(GeneralSubtree::DnsName(name.clone()));
        }
        Ok(GeneralSubtree::IpAddress(name.parse().map_err(|_| anyhow!("invalid subnet {name}"))?))
    };
    names.iter().map(subtree).collect()
}
