//! A pod's identity: UID, namespace, name and host name.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::config::Config;

/// Pod host names are truncated to this length, to fit Linux's limit.
const HOSTNAME_BYTES_MAX: usize = 63;
/// Maximum length of a fully qualified host name.
pub(crate) const FQDN_BYTES_MAX: usize = 64;

/// A pod's identity, as used in labels and paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodId {
    pub(crate) uid: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl PodId {
    /// The identity of `pod`; `None` if a field is missing, which never happens for a stored pod.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        Some(Self { uid: meta.uid.clone()?, namespace: meta.namespace.clone()?, name: meta.name.clone()? })
    }

    /// The pod's log directory under `root`.
    pub(crate) fn log_dir(&self, root: &Path) -> PathBuf {
        root.join(format!("{}_{}_{}", self.namespace, self.name, self.uid))
    }
}

/// The host name of a pod.
pub(crate) fn hostname(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let name = spec
        .and_then(|s| s.hostname_override.as_deref().or(s.hostname.as_deref()))
        .filter(|name| !name.is_empty())
        .or(pod.metadata.name.as_deref())
        .unwrap_or_default();
    let end = name.len().min(HOSTNAME_BYTES_MAX);
    name.get(..end).unwrap_or(name).trim_end_matches(['-', '.']).to_owned()
}

/// The pod's FQDN; `None` if it has no subdomain, or if `hostnameOverride` replaces the whole name.
pub(crate) fn fqdn(config: &Config, id: &PodId, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| spec.hostname_override.is_none())?;
    let subdomain = spec.subdomain.as_deref().filter(|subdomain| !subdomain.is_empty())?;
    Some(format!("{}.{subdomain}.{}.svc.{}", hostname(pod), id.namespace, config.cluster_domain))
}

/// The host name that containers see: the node's name with `hostNetwork`, or else the FQDN if there is one and
/// `setHostnameAsFQDN` is set.
pub(crate) fn kernel_hostname(config: &Config, id: &PodId, pod: &Pod) -> String {
    if pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true)) {
        return config.node_name.clone();
    }
    let name = hostname(pod);
    let is_full = pod.spec.as_ref().is_some_and(|spec| spec.set_hostname_as_fqdn == Some(true));
    if is_full { fqdn(config, id, pod).unwrap_or(name) } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hostname_is_fqdn_when_requested() {
        let shown = |spec: serde_json::Value| {
            let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let config = Config { cluster_domain: "c.local".into(), ..Config::default() };
            kernel_hostname(&config, &PodId::of(&pod).unwrap(), &pod)
        };
        let spec = json!({"containers": [], "hostname": "h", "subdomain": "web", "setHostnameAsFQDN": true});
        assert_eq!(shown(spec), "h.web.ns.svc.c.local");
        assert_eq!(shown(json!({"containers": [], "subdomain": "web"})), "p");
        assert_eq!(shown(json!({"containers": [], "setHostnameAsFQDN": true})), "p");
    }
}
