//! Snapshots of ephemeral clusters: a directory from which any number of new clusters can start.
//!
//! | entry | content |
//! |---|---|
//! | `state.json` | `version` (1), the cluster's `keys`, its clock offset, and the store's keys and values |
//! | `images/`, `registry/`, `image-pulls.json` | as in the cluster's directory |
//! | `code/` | a code cache, with the compiled code of those images |
//!
//! Runtime state is omitted: Nodes, Pods, Events and Leases. Restoring must never modify a snapshot.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_apiserver::key_prefix;
use coracle_client::controls::{SNAPSHOT_DIR_PREFIX, SNAPSHOT_STATE_FILE};
use coracle_hint::WithHint as _;
use coracle_images::CodeCache;
use coracle_pki::Keys;
use coracle_store::{KeyRange, Kv, Op, PutRequest, REQUEST_BYTES_MAX, RangeRequest, TXN_OPS_MAX, TxnRequest};
use coracle_util::durable;
use coracle_util::fs::copy_tree;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
const CODE: &str = "code";
/// Entries copied verbatim from the cluster's directory.
const FILES: [&str; 3] = ["images", "registry", "image-pulls.json"];
/// The resources that are left out.
const TRANSIENT: [(&str, &str); 4] =
    [("", "nodes"), ("", "pods"), ("", "events"), ("coordination.k8s.io", "leases")];
/// Number of concurrent restore transactions, which the store commits as a batch.
const RESTORES_MAX: usize = 32;

/// An opened snapshot.
#[derive(Debug)]
pub struct Snapshot {
    dir: PathBuf,
    state: State,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct State {
    version: u32,
    keys: Keys,
    clock_offset_ms: u64,
    /// Store keys with their base64-encoded values.
    entries: Vec<(String, String)>,
}

/// The directory and the images of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterFiles {
    /// The data directory.
    pub dir: PathBuf,
    /// The image store.
    pub images: coracle_images::Store,
}

impl Snapshot {
    /// Reads the state of the snapshot in `dir`.
    ///
    /// # Errors
    /// If `dir` holds no snapshot, or one of another format version.
    pub fn open(dir: &Path) -> Result<Self> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let not_a_snapshot = || {
            format!(
                "invalid snapshot {}: expected a directory created by `coracle cluster snapshot`",
                dir.display()
            )
        };
        let text = fs::read_to_string(dir.join(SNAPSHOT_STATE_FILE)).with_context(not_a_snapshot)?;
        let state = serde_json::from_str::<State>(&text);
        let version = match &state {
            Ok(state) => state.version,
            Err(_) => serde_json::from_str::<Versioned>(&text).with_context(not_a_snapshot)?.version,
        };
        ensure!(
            version == VERSION,
            anyhow!("snapshot {} was created by another version of Coracle", dir.display())
                .hint("recreate it with `coracle cluster snapshot`")
        );
        Ok(Self { dir: dir.to_owned(), state: state.with_context(not_a_snapshot)? })
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.state.keys
    }

    pub(crate) fn clock_offset(&self) -> Duration {
        Duration::from_millis(self.state.clock_offset_ms)
    }

    /// Copies the snapshot's images into a new cluster's directory.
    pub fn restore_files(&self, to: &Path) -> Result<()> {
        copy_files(&self.dir, to)
    }

    /// Adds its compiled code to a cache.
    pub(crate) fn restore_code(&self, to: &CodeCache) -> Result<()> {
        Ok(CodeCache::open(Some(&self.dir.join(CODE)))?.copy_to(to, |_| true)?)
    }

    /// Writes its objects to an empty store.
    pub(crate) async fn restore_store(&self, kv: &dyn Kv) -> Result<()> {
        let mut requests = Vec::<TxnRequest>::new();
        let mut bytes = 0;
        for (key, value) in &self.state.entries {
            let value = STANDARD.decode(value).with_context(|| format!("snapshot entry {key} is corrupt"))?;
            let size = key.len() + value.len();
            // Use half the limit, to leave room for per-operation overhead.
            if bytes + size > REQUEST_BYTES_MAX / 2
                || requests.last().is_none_or(|request| request.success.len() == TXN_OPS_MAX)
            {
                requests.push(TxnRequest::default());
                bytes = 0;
            }
            bytes += size;
            if let Some(request) = requests.last_mut() {
                request.success.push(Op::Put(PutRequest::new(key.clone(), value)));
            }
        }
        for batch in requests.chunks(RESTORES_MAX) {
            try_join_all(batch.iter().map(|request| kv.txn(request.clone())))
                .await
                .context("failed to restore the snapshot")?;
        }
        Ok(())
    }
}

/// Writes a snapshot inside the cluster's directory and returns its path.
pub(crate) async fn take(
    kv: &dyn Kv,
    keys: Keys,
    clock_offset: Duration,
    files: ClusterFiles,
) -> Result<PathBuf> {
    // Read the objects first, so that the images they reference exist when the files are copied.
    let stored = kv.range(RangeRequest::new(KeyRange::prefix("/coracle/"))).await?.kvs;
    let transient = TRANSIENT.map(|(group, plural)| key_prefix(group, plural));
    let volumes = key_prefix("", "persistentvolumes");
    let provisioner = coracle_objects::storage::local_path::PROVISIONER;
    let mut entries = Vec::new();
    for entry in stored.iter().filter(|entry| entry.lease == 0) {
        let key = String::from_utf8(entry.key.to_vec())?;
        if let Some(name) = key.strip_prefix(&volumes) {
            let is_local = String::from_utf8_lossy(&entry.value).contains(provisioner);
            ensure!(
                !is_local,
                "PersistentVolume {name} uses node-local storage, which snapshots do not support"
            );
        }
        if !transient.iter().any(|prefix| key.starts_with(prefix)) {
            entries.push((key, STANDARD.encode(&entry.value)));
        }
    }
    let state =
        State { version: VERSION, keys, clock_offset_ms: clock_offset.as_millis().try_into()?, entries };
    tokio::task::spawn_blocking(move || write(&state, &files)).await?
}

fn write(state: &State, ClusterFiles { dir, images }: &ClusterFiles) -> Result<PathBuf> {
    let private = fs::Permissions::from_mode(0o700);
    let to = tempfile::Builder::new().prefix(SNAPSHOT_DIR_PREFIX).permissions(private).tempdir_in(dir)?;
    copy_files(dir, to.path())?;
    let modules: HashSet<_> = images
        .list()
        .iter()
        .filter_map(|info| images.image(info).ok())
        .flat_map(|image| image.modules)
        .map(|module| module.digest)
        .collect();
    images
        .code_cache()
        .copy_to(&CodeCache::open(Some(&to.path().join(CODE)))?, |module| modules.contains(module))?;
    durable::write(&to.path().join(SNAPSHOT_STATE_FILE), serde_json::to_string(state)?)?;
    Ok(to.keep())
}

fn copy_files(from: &Path, to: &Path) -> Result<()> {
    for name in FILES.iter().filter(|name| from.join(name).exists()) {
        copy_tree(&from.join(name), &to.join(name))
            .with_context(|| format!("failed to copy {}", from.join(name).display()))?;
    }
    Ok(())
}
