//! Lets builds run their WebAssembly tools in the runtime that runs pods.

use std::path::Path;

use anyhow::Result;
use coracle_build::runtime::{Component, Runtime};
use coracle_images::Store;
use coracle_wasi::BuildTool;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;

/// The runtime of all builds.
pub(super) struct BuildRuntime;

struct Tool(BuildTool);

impl Runtime for BuildRuntime {
    fn load(&self, images: Store, wasm: Vec<u8>) -> BoxFuture<'static, Result<Box<dyn Component>>> {
        Box::pin(async move {
            let tool: Box<dyn Component> = Box::new(Tool(BuildTool::load(images, wasm).await?));
            Ok(tool)
        })
    }
}

impl Component for Tool {
    fn run<'a>(
        &'a self,
        arguments: &'a [&str],
        root: &'a Path,
        mounts: &'a [(&str, &Path)],
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(self.0.run(arguments, root, mounts).map_err(anyhow::Error::new))
    }
}
