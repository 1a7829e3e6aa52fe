//! A cluster whose data directory is on a small file system of its own.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use coracle_images::{CodeCache, Digest};
use coracle_test_support::{code_cache_dir, isolated, skip, tool};
use serde_json::Value;
use tempfile::TempDir;

use super::{Process, cold, coracle, coracle_binary, try_stdout};

/// A running `coracle up` with the default eviction thresholds and a cold code cache.
pub(crate) struct SmallDisk {
    pub(crate) process: Process,
    /// The data directory, as other processes reach it.
    pub(crate) data: PathBuf,
    pub(crate) node_ip: String,
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Returns `None` if the test must be skipped.
    pub(crate) fn start(mebibytes: u64) -> Result<Option<Self>> {
        let (Some(unshare), Some(_)) = (tool("unshare"), tool("mount")) else { return Ok(None) };
        if !Command::new(&unshare).args(["-Urm", "true"]).status()?.success() {
            skip("unshare", "this user cannot create mount namespaces");
            return Ok(None);
        }

        let dir = tempfile::tempdir()?;
        let mount =
            format!(r#"mount -t tmpfs -o size={mebibytes}m,mode=700 none "$CORACLE_DATA_DIR" && exec "$@""#);
        let mut command = cold(isolated(unshare));
        command.args([
            "-Urm",
            "sh",
            "-c",
            &mount,
            "sh",
            coracle_binary(),
            "up",
            "--port=0",
            "--node-ip=auto",
        ]);
        command.args(["--gateway-http-port=0", "--gateway-https-port=0", "-ojson"]);
        command.env("CORACLE_DATA_DIR", dir.path()).env("KUBECONFIG", dir.path().join("kubeconfig"));
        let process = Process::try_start(command.stderr(Stdio::piped()))?;

        let ready: Value = serde_json::from_str(&process.ready_line()?.context("the cluster has exited")?)?;
        let node_ip = ready["nodeIPs"][0].as_str().context("the node has no address")?.to_owned();
        let data = format!("/proc/{}/root{}", process.pid().as_raw_nonzero(), dir.path().display()).into();
        Ok(Some(Self { process, data, node_ip, _mount_point: dir }))
    }

    /// Copies the code of the toolbox image from the cache that tests share. The cluster would compile it at a low
    /// priority, which takes minutes while other tests run guests that never yield.
    pub(crate) fn preload_toolbox(&self) -> Result<()> {
        let scratch = tempfile::tempdir()?;
        try_stdout(&mut coracle(scratch.path(), &["image", "compile", "coracle.local/samples/toolbox"]))?;

        let mut modules = Vec::new();
        for name in ["toolbox.wasm", "coreutils.wasm"] {
            let module = std::fs::read(Path::new(env!("CORACLE_ROOT")).join("images/prebuilt").join(name))?;
            modules.push(Digest::of(&module));
        }

        let directory = self.data.join("images/code");
        ensure!(directory.is_dir(), "the cluster has no code cache in {}", directory.display());
        let shared = CodeCache::open(Some(code_cache_dir()))?;
        let own = CodeCache::open(Some(directory.as_path()))?;
        Ok(shared.copy_to(&own, |module| modules.contains(module))?)
    }
}
