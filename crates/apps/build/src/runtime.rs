//! The WebAssembly runtime that a build needs to run the Python interpreter.
//!
//! The caller supplies it, so that this crate does not depend on wasmtime and is not rebuilt with the host functions.

use std::path::Path;

use anyhow::Result;
use coracle_images::Store;
use futures::future::BoxFuture;

/// Loads components outside any pod.
pub trait Runtime: Send + Sync {
    /// Compiles a component that exports `wasi:cli/run`, unless its code is in the cache of `images`.
    fn load(&self, images: Store, wasm: Vec<u8>) -> BoxFuture<'static, Result<Box<dyn Component>>>;
}

/// A compiled command. It sees only the directories that it is given.
pub trait Component: Send + Sync {
    /// Runs the command with a read-only `root` and writable `mounts`. Returns whether it succeeded.
    fn run<'a>(
        &'a self,
        arguments: &'a [&str],
        root: &'a Path,
        mounts: &'a [(&str, &Path)],
    ) -> BoxFuture<'a, Result<bool>>;
}
