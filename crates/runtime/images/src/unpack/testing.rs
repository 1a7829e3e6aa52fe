//! Unpacks layers without a pull, for tests and fuzz targets.

use std::fs;

use coracle_confinement::job::{Failure, Input, Job, Request};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{PullError, Store};

/// Applies this many layers.
#[derive(Serialize, Deserialize)]
pub(crate) struct ApplyLayers(pub(crate) usize, pub(crate) Limits);

impl Job for ApplyLayers {
    const NAME: &'static str = "test";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        let mut unpacker = Unpacker::new(parent, self.1);
        for index in 0..self.0 {
            unpacker.apply_layer(parent.open(index))?;
        }
        unpacker.send_tree()?;
        let modules =
            unpacker.modules().into_iter().map(|found| Module { path: found.path, digest: found.digest });
        Ok(parent.send(&Step::Done(modules.collect()))?)
    }
}

/// Runs a job, and moves the files that it has unpacked to `root`.
pub(crate) fn run(job: &impl Job, inputs: &[Vec<u8>], root: &Path) -> Result<Vec<Module>, PullError> {
    let inputs = inputs.iter().map(|input| Input::Bytes(input.clone().into())).collect();
    let limits = coracle_confinement::job::Limits { memory_bytes: 0, cpu_seconds: 0 };
    let mut running = Request::new(job, inputs, limits).start(&CancellationToken::new())?;

    let scratch = tempfile::tempdir_in(root.parent().unwrap()).unwrap();
    let account = Store::open(None).unwrap().account("")?;
    let unpacked = receive(&mut running, &account, scratch.path(), None)?;
    if let Some(files) = unpacked.root {
        fs::rename(files, root).unwrap();
    }
    Ok(unpacked.modules)
}
