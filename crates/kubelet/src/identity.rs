//! Who a pod is: its uid and name, and the host name that it has for itself and others.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::config::Config;

/// Host names of pods are cut to this many bytes, as Linux's are.
const HOSTNAME_BYTES_MAX: usize = 63;
/// Bytes that a host name with its domain may have.
pub(crate) const FQDN_BYTES_MAX: usize = 64;

/// Identity of a pod as it travels in labels and paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodId {
    pub(crate) uid: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl PodId {
    /// The identity of `pod`; `None` when it lacks a part, as no stored pod does.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        Some(Self { uid: meta.uid.clone()?, namespace: meta.namespace.clone()?, name: meta.name.clone()? })
    }

    /// Where the pod's logs are.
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

/// The host name of a pod with its domain, if it has one.
pub(crate) fn fqdn(config: &Config, id: &PodId, pod: &Pod) -> Option<String> {
    let subdomain = pod.spec.as_ref()?.subdomain.as_deref().filter(|subdomain| !subdomain.is_empty())?;
    Some(format!("{}.{subdomain}.{}.svc.{}", hostname(pod), id.namespace, config.cluster_domain))
}

/// The host name that the containers of a pod see: with its domain, if it has one and wants that.
pub(crate) fn kernel_hostname(config: &Config, id: &PodId, pod: &Pod) -> String {
    let name = hostname(pod);
    let is_full = pod.spec.as_ref().is_some_and(|spec| spec.set_hostname_as_fqdn == Some(true));
    if is_full { fqdn(config, id, pod).unwrap_or(name) } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_host_name_has_its_domain_on_request() {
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
