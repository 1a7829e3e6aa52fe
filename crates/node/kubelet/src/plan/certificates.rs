//! The `clusterTrustBundle` and `podCertificate` sources of projected volumes: what the kubelet fetches for them,
//! and the files that result.

use std::collections::{BTreeMap, BTreeSet};

use coracle_objects::object;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, PodCertificateProjection, PodSpec, VolumeProjection,
};

/// The ClusterTrustBundles that one request fetches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BundleRef {
    /// The one with this name.
    Name(String),
    /// Those of this signer.
    Signer(String),
}

/// The content of a ClusterTrustBundle.
#[derive(Debug, Clone, Default)]
pub struct TrustBundle {
    /// Its labels.
    pub labels: Option<BTreeMap<String, String>>,
    /// Its certificates, each as a normalized PEM block.
    pub certificates: Vec<String>,
}

/// Identifies a `podCertificate` source in a pod, by volume name and index. Each has a separate key.
pub type CertificateRef = (String, usize);

/// A private key and its certificate chain, as PEM.
#[derive(Clone)]
pub struct PodCredential {
    /// The PKCS#8 key.
    pub key: String,
    /// The chain, starting with the leaf.
    pub chain: String,
}

impl std::fmt::Debug for PodCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PodCredential").finish_non_exhaustive()
    }
}

impl BundleRef {
    /// What a source needs.
    #[must_use]
    pub fn of(source: &ClusterTrustBundleProjection) -> Self {
        match &source.name {
            Some(name) => Self::Name(name.clone()),
            None => Self::Signer(source.signer_name.clone().unwrap_or_default()),
        }
    }

    /// The field selector for these bundles.
    #[must_use]
    pub fn field_selector(&self) -> String {
        match self {
            Self::Name(name) => format!("metadata.name={name}"),
            Self::Signer(signer) => format!("spec.signerName={signer}"),
        }
    }
}

/// The bundles that a pod's volumes need.
#[must_use]
pub fn bundle_references(spec: &PodSpec) -> BTreeSet<BundleRef> {
    projections(spec)
        .filter_map(|(.., projection)| projection.cluster_trust_bundle.as_ref())
        .map(BundleRef::of)
        .collect()
}

/// A pod's `podCertificate` sources.
pub fn certificate_sources(
    spec: &PodSpec,
) -> impl Iterator<Item = (CertificateRef, &PodCertificateProjection)> {
    projections(spec).filter_map(|(volume, index, source)| {
        source.pod_certificate.as_ref().map(|source| ((volume.to_owned(), index), source))
    })
}

fn projections(spec: &PodSpec) -> impl Iterator<Item = (&str, usize, &VolumeProjection)> {
    spec.volumes.iter().flatten().flat_map(|volume| {
        let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        sources.enumerate().map(|(index, source)| (volume.name.as_str(), index, source))
    })
}

/// The distinct certificates of the `fetched` bundles that a source selects; `None` if it selects none. A signer
/// without a label selector selects nothing.
pub(super) fn trust_anchors(
    source: &ClusterTrustBundleProjection,
    fetched: &[TrustBundle],
) -> Option<String> {
    let is_selected = |bundle: &&TrustBundle| {
        let mut selector = source.label_selector.iter();
        source.name.is_some() || selector.any(|selector| object::selects(selector, bundle.labels.as_ref()))
    };
    let selected = fetched.iter().filter(is_selected).flat_map(|bundle| &bundle.certificates);
    let distinct: BTreeSet<&str> = selected.map(String::as_str).collect();
    (!distinct.is_empty()).then(|| distinct.into_iter().collect())
}

/// The paths and contents of a `podCertificate` source's files.
pub(super) fn credential_files<'a>(
    source: &'a PodCertificateProjection,
    PodCredential { key, chain }: &PodCredential,
) -> impl Iterator<Item = (&'a str, String)> {
    let files = [
        (&source.credential_bundle_path, format!("{key}{chain}")),
        (&source.key_path, key.clone()),
        (&source.certificate_chain_path, chain.clone()),
    ];
    files
        .into_iter()
        .filter_map(|(path, text)| Some((path.as_deref().filter(|path| !path.is_empty())?, text)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merges_selected_bundles_without_duplicates() {
        let bundle = |tier: &str, certificates: [&str; 2]| TrustBundle {
            labels: Some([("tier".to_owned(), tier.to_owned())].into()),
            certificates: certificates.map(str::to_owned).into(),
        };
        let fetched = [bundle("live", ["b", "a"]), bundle("canary", ["b", "c"])];
        let rows = [
            (json!({}), Some("abc")),
            (json!({"matchLabels": {"tier": "live"}}), Some("ab")),
            (json!({"matchLabels": {"tier": "old"}}), None),
            (json!(null), None),
        ];
        for (selector, expected) in rows {
            let source = json!({"signerName": "example.com/a", "labelSelector": selector, "path": "p"});
            let anchors = trust_anchors(&serde_json::from_value(source).unwrap(), &fetched);
            assert_eq!(anchors.as_deref(), expected, "{selector}");
        }
    }
}
