//! The objects that a pod's environment and volumes reference, and their fetched values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, Container, DownwardAPIVolumeFile, PersistentVolume, PodSpec, Secret,
    ServiceAccountTokenProjection, Volume, VolumeProjection,
};

use super::certificates::{BundleRef, CertificateRef, PodCredential, TrustBundle};
use super::env_file::EnvFile;

/// A reference to an object in the pod's namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceRef {
    /// A ConfigMap.
    ConfigMap(String),
    /// A Secret.
    Secret(String),
}

/// A ServiceAccount token that a volume requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenRef {
    /// Its audience; empty for the API server's own.
    pub audience: String,
    /// Its requested lifetime, in seconds.
    pub expiration_s: i64,
}

impl TokenRef {
    /// Extends the default API token to a year, for clients that never reload it. Like kube-apiserver's
    /// `--service-account-extend-token-expiration`, this recognizes the token by its lifetime.
    #[must_use]
    pub fn extended(&self) -> Self {
        match (self.audience.as_str(), self.expiration_s) {
            ("", 3607) => Self { audience: String::new(), expiration_s: 365 * 24 * 3600 },
            _ => self.clone(),
        }
    }
}

/// The default token lifetime, in seconds.
pub const TOKEN_EXPIRATION_DEFAULT_S: i64 = 3600;

/// The refresh interval of volumes whose content can change at any time, in seconds (the kubelet's
/// `syncFrequency`).
const REFRESH_S: i64 = 60;
/// The refresh interval of the API access volume that nearly every pod has. Shorter than the last fifth of a
/// token's lifetime, in which it is renewed.
const ACCESS_REFRESH_S: i64 = 600;

/// The fetched objects. `None` means that an object does not exist.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// ConfigMaps by name.
    pub config_maps: BTreeMap<String, Option<Arc<ConfigMap>>>,
    /// Secrets by name.
    pub secrets: BTreeMap<String, Option<Arc<Secret>>>,
    /// Tokens.
    pub tokens: BTreeMap<TokenRef, String>,
    /// ClusterTrustBundles.
    pub trust_bundles: BTreeMap<BundleRef, Arc<Vec<TrustBundle>>>,
    /// The credentials of `podCertificate` sources.
    pub certificates: BTreeMap<CertificateRef, PodCredential>,
    /// Files of environment variables, by volume and path; one that cannot be read is missing.
    pub env_files: BTreeMap<(String, String), EnvFile>,
    /// The volumes bound to the pod's claims, by pod volume name.
    pub volumes: BTreeMap<String, Arc<PersistentVolume>>,
}

impl Sources {
    /// The ConfigMap, if it exists.
    pub fn config_map(&self, name: &str) -> Option<&ConfigMap> {
        self.config_maps.get(name)?.as_deref()
    }

    /// The Secret, if it exists.
    pub fn secret(&self, name: &str) -> Option<&Secret> {
        self.secrets.get(name)?.as_deref()
    }
}

/// The objects that a container's environment references.
pub fn env_references(container: &Container) -> BTreeSet<SourceRef> {
    let mut out = BTreeSet::new();
    for from in container.env_from.iter().flatten() {
        if let Some(map) = &from.config_map_ref {
            out.insert(SourceRef::ConfigMap(map.name.clone()));
        }
        if let Some(secret) = &from.secret_ref {
            out.insert(SourceRef::Secret(secret.name.clone()));
        }
    }
    for from in container.env.iter().flatten().filter_map(|var| var.value_from.as_ref()) {
        if let Some(key) = &from.config_map_key_ref {
            out.insert(SourceRef::ConfigMap(key.name.clone()));
        }
        if let Some(key) = &from.secret_key_ref {
            out.insert(SourceRef::Secret(key.name.clone()));
        }
    }
    out
}

/// The objects and tokens that a pod's volumes reference.
pub fn volume_references(spec: &PodSpec) -> (BTreeSet<SourceRef>, BTreeSet<TokenRef>) {
    let mut objects = BTreeSet::new();
    let mut tokens = BTreeSet::new();
    for volume in spec.volumes.iter().flatten() {
        add_references(volume, &mut objects, &mut tokens);
    }
    (objects, tokens)
}

/// Seconds until a pod's volumes must be refreshed; `None` if their content cannot change.
pub fn refresh_after_s(spec: &PodSpec) -> Option<i64> {
    let of_volume = |volume: &Volume| match &volume.projected {
        Some(projected) => {
            let mut sources = projected.sources.iter().flatten();
            Some(if sources.all(is_api_access) { ACCESS_REFRESH_S } else { REFRESH_S })
        }
        None => {
            let is_changing =
                volume.config_map.is_some() || volume.secret.is_some() || volume.downward_api.is_some();
            is_changing.then_some(REFRESH_S)
        }
    };
    spec.volumes.iter().flatten().filter_map(of_volume).min()
}

/// Whether a pod has volumes whose content can change at any time. They are also refreshed when the pod is
/// updated and before a container restarts.
pub fn has_dynamic_volumes(spec: &PodSpec) -> bool {
    refresh_after_s(spec) == Some(REFRESH_S)
}

/// Whether a source is one that ServiceAccount admission adds to every pod.
fn is_api_access(source: &VolumeProjection) -> bool {
    let is_token =
        |token: &ServiceAccountTokenProjection| token.expiration_seconds >= Some(TOKEN_EXPIRATION_DEFAULT_S);
    let is_namespace = |file: &DownwardAPIVolumeFile| {
        file.field_ref.as_ref().is_some_and(|field| field.field_path == "metadata.namespace")
    };
    source.service_account_token.as_ref().is_some_and(is_token)
        || source.config_map.as_ref().is_some_and(|map| map.name == "kube-root-ca.crt")
        || source.downward_api.as_ref().is_some_and(|api| api.items.iter().flatten().all(is_namespace))
}

fn add_references(volume: &Volume, objects: &mut BTreeSet<SourceRef>, tokens: &mut BTreeSet<TokenRef>) {
    if let Some(map) = &volume.config_map {
        objects.insert(SourceRef::ConfigMap(map.name.clone()));
    }
    if let Some(name) = volume.secret.as_ref().and_then(|s| s.secret_name.as_ref()) {
        objects.insert(SourceRef::Secret(name.clone()));
    }
    let projections = volume.projected.iter().flat_map(|p| p.sources.iter().flatten());
    for projection in projections {
        if let Some(map) = &projection.config_map {
            objects.insert(SourceRef::ConfigMap(map.name.clone()));
        }
        if let Some(secret) = &projection.secret {
            objects.insert(SourceRef::Secret(secret.name.clone()));
        }
        if let Some(token) = &projection.service_account_token {
            tokens.insert(TokenRef {
                audience: token.audience.clone().unwrap_or_default(),
                expiration_s: token.expiration_seconds.unwrap_or(TOKEN_EXPIRATION_DEFAULT_S),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn extends_only_the_default_api_token() {
        for (audience, expiration_s, expected) in
            [("", 3607, 31_536_000), ("", 600, 600), ("vault", 3607, 3607)]
        {
            let token = TokenRef { audience: audience.to_owned(), expiration_s };
            assert_eq!(token.extended().expiration_s, expected);
        }
    }

    #[test]
    fn refreshes_volatile_sources_sooner() {
        let access = json!({"name": "access", "projected": {"sources": [
            {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
            {"configMap": {"name": "kube-root-ca.crt"}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}},
        ]}});
        let mut brief = access.clone();
        brief["projected"]["sources"][0]["serviceAccountToken"]["expirationSeconds"] = json!(600);
        let labels = json!({"name": "l", "projected": {"sources": [
            {"downwardAPI": {"items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]}});
        let map = json!({"name": "m", "configMap": {"name": "m"}});
        let empty = json!({"name": "e", "emptyDir": {}});
        let after = |volumes: &[&Value]| {
            let spec = serde_json::from_value(json!({"containers": [], "volumes": volumes}));
            refresh_after_s(&spec.unwrap())
        };
        assert_eq!(after(&[&empty]), None);
        assert_eq!(after(&[&empty, &access]), Some(600));
        for soon in [&brief, &labels, &map] {
            assert_eq!(after(&[&access, soon]), Some(REFRESH_S), "{soon}");
        }
    }
}
