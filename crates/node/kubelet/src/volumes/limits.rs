//! The storage limits of a container's mounts, which the runtime enforces. `coracle-containers` documents the format.

use std::path::Path;

use coracle_cri::VOLUME_LIMITS;
use serde_json::{Map, Value, json};

use super::claimed::capacity_file;
use crate::plan::limits::enforced_bytes;

/// Maximum size of an application's node-local key-value stores, in bytes. Writes that grow them further fail.
const NODE_STORES_BYTES_MAX: u64 = 256 << 20;

/// Limits by mount path.
#[derive(Debug, Default)]
pub(crate) struct VolumeLimits(Map<String, Value>);

impl VolumeLimits {
    /// Adds a mount of the provisioned volume in `directory`, or of a part of it.
    pub(super) fn add_claim(&mut self, mount_path: &str, directory: &Path) {
        let capacity_file = capacity_file(directory);
        let limit =
            json!({"root": directory.to_string_lossy(), "capacityFile": capacity_file.to_string_lossy()});
        self.0.insert(mount_path.to_owned(), limit);
    }

    /// Whether [`Self::add_claim`] has been called.
    pub(crate) fn has_claims(&self) -> bool {
        self.0.values().any(is_claim)
    }

    /// Reports the size of all of the namespace's claims with each of them.
    pub(crate) fn set_namespace_bytes(&mut self, bytes: u64) {
        for limit in self.0.values_mut().filter(|limit| is_claim(limit)) {
            limit["namespaceBytes"] = bytes.into();
        }
    }

    /// Adds a mount that counts as ephemeral storage. `bytes` is the limit beyond which its pod is evicted.
    pub(crate) fn add_ephemeral(&mut self, mount_path: &str, root: &Path, bytes: Option<u64>) {
        let limit =
            json!({"root": root.to_string_lossy(), "bytes": bytes.map(enforced_bytes), "ephemeral": true});
        self.0.insert(mount_path.to_owned(), limit);
    }

    /// Adds the mount of an application's node-local stores.
    pub(crate) fn add_node_stores(&mut self, mount_path: &str, root: &str) {
        self.0.insert(mount_path.to_owned(), json!({"root": root, "bytes": NODE_STORES_BYTES_MAX}));
    }

    /// The container annotation, unless there are no limits.
    pub(crate) fn into_annotation(self) -> Option<(String, String)> {
        (!self.0.is_empty()).then(|| (VOLUME_LIMITS.to_owned(), Value::Object(self.0).to_string()))
    }
}

fn is_claim(limit: &Value) -> bool {
    limit.get("capacityFile").is_some()
}
