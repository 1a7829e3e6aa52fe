//! The confined job that inspects an image's modules and unpacks its layers. See [`crate::unpack`] for its results.

use std::io::Read;
use std::path::PathBuf;

use bytes::Bytes;
use coracle_confinement::job::{Failure, Input, Job, Limits, Parent, Request};
use oci_spec::image::ImageManifest;
use serde::{Deserialize, Serialize};

use super::parse_manifest;
use crate::form::Purpose;
use crate::module_size::{describe_module_limit, mebibytes};
use crate::unpack::Step;
use crate::{Digest, InspectError, ModuleReport, module_bytes_max, oci, set_module_bytes_max};

/// The indexes of the job's inputs.
const MANIFEST: usize = 0;
const CONFIG: usize = 1;
const FIRST_LAYER: usize = 2;

/// Memory for the file tree, the decoders, and a Spin application's layout, in bytes. Two modules are added to it.
const MEMORY_BASE_BYTES: u64 = 384 << 20;
/// CPU time allowed for any image, and in addition for each MiB of its blobs, in seconds.
const CPU_S_BASE: u64 = 120;
const CPU_S_PER_MIB: u64 = 2;

/// The job's parameters.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unpack {
    purpose: Purpose,
    module_bytes_max: usize,
}

/// The image that the job reads.
pub(super) struct Source<'a> {
    pub(super) parent: &'a Parent,
    pub(super) manifest: ImageManifest,
    pub(super) config: Vec<u8>,
    pub(super) purpose: Purpose,
}

impl Unpack {
    /// Prepares the job for a manifest, and the files of its configuration and layers.
    pub(super) fn request(purpose: Purpose, manifest: Bytes, blobs: &[(Digest, PathBuf)]) -> Request {
        let bytes: u64 =
            blobs.iter().filter_map(|(_, path)| path.metadata().ok()).map(|file| file.len()).sum();
        let limits = Limits {
            memory_bytes: MEMORY_BASE_BYTES.saturating_add((module_bytes_max() as u64).saturating_mul(2)),
            cpu_seconds: CPU_S_BASE + CPU_S_PER_MIB * (bytes >> 20),
        };
        let files = blobs.iter().map(|(_, path)| Input::File(path.clone()));
        let inputs = std::iter::once(Input::Bytes(manifest)).chain(files).collect();
        Request::new(&Self { purpose, module_bytes_max: module_bytes_max() }, inputs, limits)
    }
}

impl Job for Unpack {
    const NAME: &'static str = "unpacking";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        set_module_bytes_max(self.module_bytes_max);
        let manifest = parse_manifest(&parent.read(MANIFEST)?)?;
        let source = Source { parent, manifest, config: parent.read(CONFIG)?, purpose: self.purpose };
        let modules = match oci::spin_application(&source.manifest) {
            Some(locked) => source.spin_contents(locked)?,
            None => source.contents()?,
        };
        Ok(parent.send(&Step::Done(modules))?)
    }
}

impl Source<'_> {
    /// Opens the layer at `index` in the manifest.
    pub(super) fn open_layer(&self, index: usize) -> impl Read {
        self.parent.open(FIRST_LAYER + index)
    }

    /// Reads the layer at `index`. The contents that were sent are numbered like further layers.
    pub(super) fn read_layer(&self, index: usize) -> std::io::Result<Vec<u8>> {
        self.parent.read(FIRST_LAYER + index)
    }

    /// Parses a layer that is a module. Its validation is left to the compiler.
    pub(super) fn inspect_layer(&self, index: usize) -> Result<ModuleReport, Failure> {
        let size = self.manifest.layers()[index].size();
        if size > module_bytes_max() as u64 {
            let limit = describe_module_limit();
            return Err(format!("the module is too large: {} exceeds {limit}", mebibytes(size)).into());
        }
        let bytes = self.read_layer(index)?;
        let report = if bytes.starts_with(b"\0asm") {
            ModuleReport::of(&bytes)
        } else {
            Err(InspectError::MissingMagic)
        };
        Ok(report.map_err(|error| format!("invalid WebAssembly layer: {error}"))?)
    }
}
