//! The content of ConfigMap, Secret, downward API and projected volumes. The driver writes the files.

use std::borrow::Cow;
use std::collections::BTreeMap;

use coracle_objects::work::WorkLimit;
use k8s_openapi::api::core::v1::{
    ConfigMap, DownwardAPIVolumeFile, ImageVolumeSource, KeyToPath, Pod, Secret, Volume, VolumeProjection,
};

use super::certificates::{self, BundleRef};
use super::field::{self, Addresses, FieldError};
use super::sources::{Sources, TOKEN_EXPIRATION_DEFAULT_S, TokenRef};
use super::view::NodeFacts;

/// The default file mode.
const MODE_DEFAULT: i32 = 0o644;
/// The mode bits added if the pod has an `fsGroup`.
const GROUP_READS: u32 = 0o440;
/// The mode of a token or certificate, before [`GROUP_READS`] is added, if the pod has an `fsGroup`.
const MODE_PRIVATE: i32 = 0o600;
/// The total size of a pod's files. One key can be listed for thousands of paths. Beyond this, the volume is
/// not set up.
const BYTES_MAX: usize = 64 << 20;
/// The part of that for downward API files, which unlike the others are built in memory.
const DOWNWARD_BYTES_MAX: usize = 4 << 20;
/// What each file and directory counts for, besides its path and content.
const ENTRY_BYTES: usize = 2 << 10;

/// A file of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File<'a> {
    /// Its bytes.
    pub data: Cow<'a, [u8]>,
    /// Its permission bits.
    pub mode: u32,
}

/// Files by their path below the volume's root; every path is relative and stays inside.
pub type Payload<'a> = BTreeMap<String, File<'a>>;

/// The size that the files of one pod's volumes may still take.
#[derive(Debug)]
pub struct SizeLimit {
    all: WorkLimit,
    downward: WorkLimit,
}

impl Default for SizeLimit {
    fn default() -> Self {
        Self { all: WorkLimit::new(BYTES_MAX), downward: WorkLimit::new(DOWNWARD_BYTES_MAX) }
    }
}

/// The volume types that this kubelet distinguishes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum VolumeKind<'a> {
    /// An emptyDir on disk.
    EmptyDir,
    /// The same, in memory.
    Memory,
    /// Files from API objects: see [`payload`].
    Files,
    /// A directory or file of the node.
    HostPath(&'a str),
    /// The volume bound to a claim.
    Claim,
    /// The files of an image.
    Image(&'a ImageVolumeSource),
    /// Anything else, by its field name.
    Unsupported(&'static str),
}

/// Why a volume cannot be set up. The message is shown to the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// The object is missing and not optional.
    #[error("{kind} \"{name}\" not found")]
    Missing {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// Its name.
        name: String,
    },
    /// The object lacks a key that `items` names.
    #[error("{kind} \"{name}\" references non-existent config key: {key}")]
    Key {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// Its name.
        name: String,
        /// The key.
        key: String,
    },
    /// A path would leave the volume.
    #[error("invalid path {0:?}: must be relative and must not contain '..'")]
    Path(String),
    /// A reference to the pod's own fields.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// The token could not be obtained.
    #[error("no token for audience {0:?}")]
    Token(String),
    /// A `clusterTrustBundle` source selects nothing and is not optional.
    #[error("no ClusterTrustBundle matches the source of {0:?}")]
    TrustBundle(String),
    /// The certificate has not been issued.
    #[error("no certificate from signer {0:?}")]
    Certificate(String),
    /// The pod's files exceed the [`SizeLimit`].
    #[error("the files in the pod's volumes exceed {} MiB, or {} MiB for the downward API", BYTES_MAX >> 20, DOWNWARD_BYTES_MAX >> 20)]
    TooLarge,
}

/// Classifies a volume by its source.
pub fn kind(volume: &Volume) -> VolumeKind<'_> {
    if let Some(path) = &volume.host_path {
        return VolumeKind::HostPath(&path.path);
    }
    if volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some() {
        return VolumeKind::Claim;
    }
    if let Some(image) = &volume.image {
        return VolumeKind::Image(image);
    }
    match volume.empty_dir.as_ref().and_then(|dir| dir.medium.as_deref()) {
        Some("Memory") => return VolumeKind::Memory,
        Some(medium) if !medium.is_empty() => {
            return VolumeKind::Unsupported("emptyDir with medium HugePages");
        }
        _ => {}
    }
    if volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
    {
        return VolumeKind::Files;
    }
    match unsupported(volume) {
        Some(name) => VolumeKind::Unsupported(name),
        None => VolumeKind::EmptyDir,
    }
}

/// The files of a volume whose kind is [`VolumeKind::Files`]. All volumes of a pod share one `limit`.
pub fn payload<'a>(
    volume: &Volume,
    pod: &Pod,
    node: &NodeFacts,
    sources: &'a Sources,
    limit: &mut SizeLimit,
) -> Result<Payload<'a>, VolumeError> {
    let mut out = Output { files: Payload::new(), limit };
    if let Some(v) = &volume.config_map {
        let selection = Selection::new("configmap", &v.name, v.items.as_ref(), v.optional);
        selection.add(sources.config_map(&v.name), v.default_mode, &mut out)?;
    }
    if let Some(v) = &volume.secret {
        let name = v.secret_name.as_deref().unwrap_or_default();
        let selection = Selection::new("secret", name, v.items.as_ref(), v.optional);
        selection.add(sources.secret(name), v.default_mode, &mut out)?;
    }
    if let Some(v) = &volume.downward_api {
        add_downward(v.items.as_ref(), pod, node, v.default_mode, &mut out)?;
    }
    if let Some(v) = &volume.projected {
        let mode = v.default_mode;
        let credential_mode = has_fs_group(pod).then_some(MODE_PRIVATE).or(mode);
        for (index, projection) in v.sources.iter().flatten().enumerate() {
            add_projection(projection, pod, node, sources, mode, &mut out)?;
            add_certificates(projection, (&volume.name, index), sources, credential_mode, &mut out)?;
        }
    }
    if has_fs_group(pod) {
        out.files.values_mut().for_each(|file| file.mode |= GROUP_READS);
    }
    Ok(out.files)
}

fn has_fs_group(pod: &Pod) -> bool {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    context.is_some_and(|context| context.fs_group.is_some())
}

/// Whether `path` is relative and names something strictly inside the directory that it is
/// relative to.
pub fn is_local_path(path: &str) -> bool {
    !path.is_empty()
        && !path.starts_with('/')
        && !path.contains('\0')
        && path.split('/').all(|part| part != ".." && part != ".")
        && path.split('/').any(|part| !part.is_empty())
}

fn add_projection<'a>(
    projection: &VolumeProjection,
    pod: &Pod,
    node: &NodeFacts,
    sources: &'a Sources,
    mode: Option<i32>,
    out: &mut Output<'a, '_>,
) -> Result<(), VolumeError> {
    if let Some(p) = &projection.config_map {
        let selection = Selection::new("configmap", &p.name, p.items.as_ref(), p.optional);
        selection.add(sources.config_map(&p.name), mode, out)?;
    }
    if let Some(p) = &projection.secret {
        let selection = Selection::new("secret", &p.name, p.items.as_ref(), p.optional);
        selection.add(sources.secret(&p.name), mode, out)?;
    }
    if let Some(p) = &projection.downward_api {
        add_downward(p.items.as_ref(), pod, node, mode, out)?;
    }
    if let Some(p) = &projection.service_account_token {
        let reference = TokenRef {
            audience: p.audience.clone().unwrap_or_default(),
            expiration_s: p.expiration_seconds.unwrap_or(TOKEN_EXPIRATION_DEFAULT_S),
        };
        let token = sources.tokens.get(&reference);
        let token = token.ok_or_else(|| VolumeError::Token(reference.audience.clone()))?;
        out.put(&p.path, token.as_bytes().into(), has_fs_group(pod).then_some(MODE_PRIVATE), mode)?;
    }
    Ok(())
}

/// Adds the files of a `clusterTrustBundle` or `podCertificate` source.
fn add_certificates(
    projection: &VolumeProjection,
    (volume, index): (&str, usize),
    sources: &Sources,
    mode: Option<i32>,
    out: &mut Output<'_, '_>,
) -> Result<(), VolumeError> {
    if let Some(p) = &projection.cluster_trust_bundle {
        let fetched = sources.trust_bundles.get(&BundleRef::of(p));
        let anchors = fetched.and_then(|fetched| certificates::trust_anchors(p, fetched));
        let anchors = anchors.or_else(|| (p.optional == Some(true)).then(String::new));
        let anchors = anchors.ok_or_else(|| VolumeError::TrustBundle(p.path.clone()))?;
        out.put(&p.path, anchors.into_bytes().into(), None, mode)?;
    }
    if let Some(p) = &projection.pod_certificate {
        let credential = sources.certificates.get(&(volume.to_owned(), index));
        let credential = credential.ok_or_else(|| VolumeError::Certificate(p.signer_name.clone()))?;
        for (path, text) in certificates::credential_files(p, credential) {
            out.put(path, text.into_bytes().into(), None, mode)?;
        }
    }
    Ok(())
}

/// Which keys of an object become which files.
struct Selection<'a> {
    kind: &'static str,
    name: &'a str,
    items: &'a [KeyToPath],
    optional: bool,
}

impl<'a> Selection<'a> {
    fn new(
        kind: &'static str,
        name: &'a str,
        items: Option<&'a Vec<KeyToPath>>,
        optional: Option<bool>,
    ) -> Self {
        let items = items.map(Vec::as_slice).unwrap_or_default();
        Self { kind, name, items, optional: optional == Some(true) }
    }

    /// Adds the files of the object `found`; `None` when it does not exist.
    fn add<'s>(
        &self,
        found: Option<&'s impl Keys>,
        mode: Option<i32>,
        out: &mut Output<'s, '_>,
    ) -> Result<(), VolumeError> {
        let Some(found) = found else {
            let missing = VolumeError::Missing { kind: self.kind, name: self.name.to_owned() };
            return if self.optional { Ok(()) } else { Err(missing) };
        };
        if self.items.is_empty() {
            for (key, data) in found.entries() {
                out.put(key, data.into(), None, mode)?;
            }
            return Ok(());
        }
        for item in self.items {
            match found.get(&item.key) {
                Some(data) => out.put(&item.path, data.into(), item.mode, mode)?,
                None if self.optional => {}
                None => {
                    return Err(VolumeError::Key {
                        kind: self.kind,
                        name: self.name.to_owned(),
                        key: item.key.clone(),
                    });
                }
            }
        }
        Ok(())
    }
}

fn add_downward(
    items: Option<&Vec<DownwardAPIVolumeFile>>,
    pod: &Pod,
    node: &NodeFacts,
    mode: Option<i32>,
    out: &mut Output<'_, '_>,
) -> Result<(), VolumeError> {
    for item in items.into_iter().flatten() {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(selector), _) => {
                field::resolve_field_ref(&selector.field_path, pod, node, Addresses::default())?
            }
            (None, Some(selector)) => field::resolve_resource_field_ref(selector, pod, None, node)?,
            (None, None) => continue,
        };
        if !out.limit.downward.charge(text.len()) {
            return Err(VolumeError::TooLarge);
        }
        out.put(&item.path, text.into_bytes().into(), item.mode, mode)?;
    }
    Ok(())
}

/// The files of a volume so far.
struct Output<'a, 'l> {
    files: Payload<'a>,
    limit: &'l mut SizeLimit,
}

impl<'a> Output<'a, '_> {
    fn put(
        &mut self,
        path: &str,
        data: Cow<'a, [u8]>,
        own_mode: Option<i32>,
        default_mode: Option<i32>,
    ) -> Result<(), VolumeError> {
        if !is_local_path(path) {
            return Err(VolumeError::Path(path.to_owned()));
        }
        let entries = path.split('/').count().saturating_mul(ENTRY_BYTES + path.len());
        if !self.limit.all.charge(entries.saturating_add(data.len())) {
            return Err(VolumeError::TooLarge);
        }
        let mode = own_mode.or(default_mode).unwrap_or(MODE_DEFAULT);
        let mode = u32::try_from(mode).unwrap_or(0o600) & 0o777;
        self.files.insert(path.to_owned(), File { data, mode });
        Ok(())
    }
}

/// An object whose keys can become files.
trait Keys {
    fn get(&self, key: &str) -> Option<&[u8]>;
    fn entries(&self) -> impl Iterator<Item = (&str, &[u8])>;
}

impl Keys for ConfigMap {
    fn get(&self, key: &str) -> Option<&[u8]> {
        let binary = self.binary_data.as_ref().and_then(|data| Some(data.get(key)?.0.as_slice()));
        binary.or_else(|| Some(self.data.as_ref()?.get(key)?.as_bytes()))
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let text = self.data.iter().flatten().map(|(key, value)| (key.as_str(), value.as_bytes()));
        text.chain(self.binary_data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice())))
    }
}

impl Keys for Secret {
    fn get(&self, key: &str) -> Option<&[u8]> {
        Some(&self.data.as_ref()?.get(key)?.0)
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice()))
    }
}

/// The name of the source of a volume that is neither of those above nor an emptyDir.
fn unsupported(v: &Volume) -> Option<&'static str> {
    [
        (v.aws_elastic_block_store.is_some(), "awsElasticBlockStore"),
        (v.azure_disk.is_some(), "azureDisk"),
        (v.azure_file.is_some(), "azureFile"),
        (v.cephfs.is_some(), "cephfs"),
        (v.cinder.is_some(), "cinder"),
        (v.csi.is_some(), "csi"),
        (v.fc.is_some(), "fc"),
        (v.flex_volume.is_some(), "flexVolume"),
        (v.flocker.is_some(), "flocker"),
        (v.gce_persistent_disk.is_some(), "gcePersistentDisk"),
        (v.git_repo.is_some(), "gitRepo"),
        (v.glusterfs.is_some(), "glusterfs"),
        (v.iscsi.is_some(), "iscsi"),
        (v.nfs.is_some(), "nfs"),
        (v.photon_persistent_disk.is_some(), "photonPersistentDisk"),
        (v.portworx_volume.is_some(), "portworxVolume"),
        (v.quobyte.is_some(), "quobyte"),
        (v.rbd.is_some(), "rbd"),
        (v.scale_io.is_some(), "scaleIO"),
        (v.storageos.is_some(), "storageos"),
        (v.vsphere_volume.is_some(), "vsphereVolume"),
    ]
    .into_iter()
    .find_map(|(present, name)| present.then_some(name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    fn volume(value: Value) -> Volume {
        serde_json::from_value(value).unwrap()
    }

    fn files(value: Value) -> Result<Vec<String>, VolumeError> {
        let map: ConfigMap = serde_json::from_value(json!({
            "data": {"a": "1", "b": "2"}, "binaryData": {"c": "Aw=="}}))
        .unwrap();
        let mut sources = Sources::default();
        sources.config_maps.insert("cm".into(), Some(Arc::new(map)));
        let token = TokenRef { audience: String::new(), expiration_s: 3607 };
        sources.tokens.insert(token, "jwt".into());
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}})).unwrap();
        let out = payload(&volume(value), &pod, &NodeFacts::default(), &sources, &mut SizeLimit::default())?;
        Ok(out
            .iter()
            .map(|(path, f)| format!("{path} {:o} {}", f.mode, String::from_utf8_lossy(&f.data)))
            .collect())
    }

    #[test]
    fn whole_objects_and_items() {
        let whole = files(json!({"name": "v", "configMap": {"name": "cm", "defaultMode": 0o600}}));
        assert_eq!(whole.unwrap(), ["a 600 1", "b 600 2", "c 600 \u{3}"]);
        let items = files(json!({"name": "v", "configMap": {"name": "cm", "items": [
            {"key": "a", "path": "etc/x", "mode": 0o400}]}}));
        assert_eq!(items.unwrap(), ["etc/x 400 1"]);
    }

    #[test]
    fn fs_group_can_read_files() {
        let pod =
            json!({"metadata": {"name": "p"}, "spec": {"containers": [], "securityContext": {"fsGroup": 7}}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let name = json!({"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}], "defaultMode": 0o600});
        let volume = volume(json!({"name": "v", "downwardAPI": name}));
        let sources = Sources::default();
        let files =
            payload(&volume, &pod, &NodeFacts::default(), &sources, &mut SizeLimit::default()).unwrap();
        assert_eq!(files["name"].mode, 0o640);
    }

    #[test]
    fn the_service_account_volume() {
        let out = files(json!({"name": "kube-api-access", "projected": {"defaultMode": 420, "sources": [
            {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
            {"configMap": {"name": "cm", "items": [{"key": "a", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}},
        ]}}));
        assert_eq!(out.unwrap(), ["ca.crt 644 1", "namespace 644 ns", "token 644 jwt"]);
    }

    #[test]
    fn errors_identify_missing_reference() {
        for (source, message) in [
            (json!({"configMap": {"name": "x"}}), "configmap \"x\" not found"),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "z", "path": "z"}]}}),
                "configmap \"cm\" references non-existent config key: z",
            ),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "a", "path": "../a"}]}}),
                "invalid path \"../a\": must be relative and must not contain '..'",
            ),
        ] {
            let mut value = source;
            value["name"] = json!("v");
            assert_eq!(files(value).unwrap_err().to_string(), message);
        }
        let optional = files(json!({"name": "v", "configMap": {"name": "x", "optional": true}}));
        assert!(optional.unwrap().is_empty());
    }

    #[test]
    fn kinds_and_paths() {
        assert_eq!(kind(&volume(json!({"name": "v"}))), VolumeKind::EmptyDir);
        assert_eq!(kind(&volume(json!({"name": "v", "emptyDir": {}}))), VolumeKind::EmptyDir);
        let memory = volume(json!({"name": "v", "emptyDir": {"medium": "Memory"}}));
        assert_eq!(kind(&memory), VolumeKind::Memory);
        let claim = volume(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}));
        assert_eq!(kind(&claim), VolumeKind::Claim);
        let nfs = volume(json!({"name": "v", "nfs": {"server": "s", "path": "/"}}));
        assert_eq!(kind(&nfs), VolumeKind::Unsupported("nfs"));
        for (path, inside) in [
            ("a", true),
            ("a/b", true),
            ("a..b", true),
            ("", false),
            ("/a", false),
            ("a/../b", false),
            (".", false),
        ] {
            assert_eq!(is_local_path(path), inside, "{path:?}");
        }
    }

    #[test]
    fn volumes_of_a_pod_share_a_size_limit() {
        let map = serde_json::from_value(json!({"data": {"k": "x".repeat(1 << 20)}})).unwrap();
        let sources =
            Sources { config_maps: [("m".into(), Some(Arc::new(map)))].into(), ..Sources::default() };
        let pod = json!({"metadata": {"annotations": {"a": "x".repeat(200_000)}}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let field = json!({"fieldPath": "metadata.annotations"});
        let items = |count| vec![json!({"key": "k", "path": "f", "fieldRef": field}); count];
        for source in [
            json!({"name": "v", "configMap": {"name": "m", "items": items(40)}}),
            json!({"name": "v", "projected": {"sources": vec![json!({"configMap": {"name": "m"}}); 40]}}),
            json!({"name": "v", "downwardAPI": {"items": items(15)}}),
        ] {
            let volume = volume(source);
            let mut limit = SizeLimit::default();
            let mut add = || payload(&volume, &pod, &NodeFacts::default(), &sources, &mut limit).map(drop);
            assert_eq!((add(), add()), (Ok(()), Err(VolumeError::TooLarge)));
        }
    }
}
