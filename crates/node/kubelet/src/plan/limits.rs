//! Checks a pod's emptyDir usage against `sizeLimit`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::quantity::units;

/// The grace period for a pod over its limit, in seconds. Short, since its usage would keep growing.
pub const GRACE_S: i64 = 1;

/// A pod's local storage usage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in each emptyDir, by the volume's name.
    pub empty_dirs: BTreeMap<String, u64>,
}

/// Whether a pod has an emptyDir with a `sizeLimit`.
#[must_use]
pub fn has_empty_dir_limit(pod: &Pod) -> bool {
    limits(pod).next().is_some()
}

/// The eviction message, if a volume exceeds its limit.
#[must_use]
pub fn exceeded_message(pod: &Pod, usage: &Usage) -> Option<String> {
    limits(pod).find_map(|(volume, limit, text)| {
        let used = i128::from(*usage.empty_dirs.get(volume)?);
        (used > limit)
            .then(|| format!("Usage of EmptyDir volume \"{volume}\" exceeds the limit \"{text}\". "))
    })
}

/// The limited volumes: name, limit in bytes, and limit as written in the spec.
fn limits(pod: &Pod) -> impl Iterator<Item = (&str, i128, &str)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.as_ref()?;
        let bytes = units(limit).filter(|bytes| *bytes > 0)?;
        Some((volume.name.as_str(), bytes, limit.0.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn enforces_empty_dir_size_limit() {
        let pod = |limit: serde_json::Value| -> Pod {
            let volumes = json!([{"name": "v", "emptyDir": {"sizeLimit": limit}}]);
            serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [], "volumes": volumes}}))
                .unwrap()
        };
        let usage = Usage { empty_dirs: [("v".to_owned(), 2048)].into() };
        let reported = exceeded_message(&pod(json!("1Ki")), &usage);
        assert_eq!(reported.as_deref(), Some("Usage of EmptyDir volume \"v\" exceeds the limit \"1Ki\". "));
        assert_eq!(exceeded_message(&pod(json!("2Ki")), &usage), None);
        assert!(has_empty_dir_limit(&pod(json!("2Ki"))) && !has_empty_dir_limit(&pod(json!(null))));
    }
}
