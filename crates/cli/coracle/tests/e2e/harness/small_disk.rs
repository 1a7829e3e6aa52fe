//! A cluster whose data directory is on a small, dedicated file system.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_images::{CodeCache, Digest};
use coracle_test_support::{code_cache_dir, skip, tool};

use super::{Builder, Cluster, coracle, try_stdout};

impl Builder {
    /// Configures a persistent cluster on a tmpfs, with a cold code cache and the default thresholds for eviction and
    /// image garbage collection. `None` if the test must be skipped.
    pub(crate) fn small_disk(self, mebibytes: u64) -> Option<Self> {
        tool("unshare")?;
        tool("mount")?;
        if !Command::new("unshare").args(["-Urm", "true"]).status().is_ok_and(|status| status.success()) {
            skip("unshare", "this user cannot create mount namespaces");
            return None;
        }

        let mount = format!(
            r#"mkdir "$CORACLE_DATA_DIR"
               mount -t tmpfs -o size={mebibytes}m,mode=700 none "$CORACLE_DATA_DIR"
               exec "$@""#
        );
        let mut builder = self.persistent().cold().wrapper(&["unshare", "-Urm", "sh", "-ec", &mount, "sh"]);
        builder.has_private_mounts = true;
        Some(builder.free_gateway_ports().omit("--eviction-hard").omit("--image-gc-high-threshold"))
    }
}

impl Cluster {
    /// Copies the code of the toolbox image from the cache that tests share to a cold one. The cluster would compile it
    /// at a low priority, which takes minutes while other tests run guests that never yield.
    pub(crate) fn preload_toolbox(&self) -> Result<()> {
        let scratch = tempfile::tempdir()?;
        try_stdout(&mut coracle(scratch.path(), &["image", "compile", "coracle.local/samples/toolbox"]))?;

        let mut modules = Vec::new();
        for name in ["toolbox.wasm", "coreutils.wasm"] {
            let module = std::fs::read(Path::new(env!("CORACLE_ROOT")).join("images/prebuilt").join(name))?;
            modules.push(Digest::of(&module));
        }

        let directory = self.data_dir().join("images/code");
        ensure!(directory.is_dir(), "the cluster has no code cache in {}", directory.display());
        let shared = CodeCache::open(Some(code_cache_dir()))?;
        let own = CodeCache::open(Some(directory.as_path()))?;
        Ok(shared.copy_to(&own, |module| modules.contains(module))?)
    }
}
