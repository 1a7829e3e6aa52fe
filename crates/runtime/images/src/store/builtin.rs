//! Images that are embedded in the binary. They have no manifest and no files on disk.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::GzDecoder;

use super::{Image, Module, Store};
use crate::oci::unspecified_platform;
use crate::{Digest, RunConfig};

/// A module embedded in the binary, and the image that its digest identifies.
#[derive(Debug, Clone)]
pub struct Builtin {
    /// The module's digest.
    pub digest: Digest,
    /// Its bytes.
    pub module: StaticBytes,
    /// The image's entry point.
    pub entrypoint: &'static [&'static str],
    /// The image's default command.
    pub cmd: &'static [&'static str],
    /// All modules of the image, each of which is built in.
    pub modules: Vec<Module>,
    /// The image's files and directories.
    pub entries: &'static [BuiltinEntry],
}

/// Bytes that are embedded in the binary.
#[derive(Debug, Clone, Copy)]
pub enum StaticBytes {
    /// The bytes themselves.
    Plain(&'static [u8]),
    /// A gzip file that the build has generated.
    Gzip(&'static [u8]),
}

impl StaticBytes {
    /// The uncompressed size, with which a gzip file ends.
    #[must_use]
    pub fn size(self) -> u64 {
        match self {
            Self::Plain(bytes) => bytes.len() as u64,
            Self::Gzip(file) => file.last_chunk().map_or(0, |size| u32::from_le_bytes(*size).into()),
        }
    }

    /// The uncompressed bytes. They are not cached, because a module is read only to compile or push it.
    ///
    /// # Panics
    /// If the binary is corrupt.
    #[must_use]
    pub fn read(self) -> Bytes {
        match self {
            Self::Plain(bytes) => Bytes::from_static(bytes),
            Self::Gzip(file) => {
                let mut bytes = Vec::with_capacity(self.size() as usize);
                GzDecoder::new(file).read_to_end(&mut bytes).expect("embedded modules are valid gzip files");
                bytes.into()
            }
        }
    }
}

/// A file or directory of a built-in image. Parent directories are implied.
#[derive(Debug, Clone, Copy)]
pub struct BuiltinEntry {
    /// The absolute path.
    pub path: &'static str,
    /// A file's content; `None` for a directory.
    pub text: Option<&'static str>,
}

impl Builtin {
    /// An image that contains only this module.
    #[must_use]
    pub fn new(module: &'static [u8]) -> Self {
        Self::with_digest(StaticBytes::Plain(module), Digest::of(module))
    }

    /// Like [`Self::new`], for a module whose digest is known.
    pub(crate) fn with_digest(module: StaticBytes, digest: Digest) -> Self {
        let modules = vec![Module { path: String::new(), digest }];
        Self { digest, module, entrypoint: &[], cmd: &[], modules, entries: &[] }
    }
}

impl Store {
    /// The files and directories of a built-in image; empty for any other image.
    pub fn builtin_entries(&self, id: &Digest) -> &'static [BuiltinEntry] {
        self.builtin(id).map(|builtin| builtin.entries).unwrap_or_default()
    }

    /// Describes an image that is built in, or is a module that was loaded as it is.
    pub(super) fn image_without_manifest(&self, id: Digest) -> Image {
        let Builtin { entrypoint, cmd, modules, .. } =
            self.builtin(&id).unwrap_or_else(|| Builtin::with_digest(StaticBytes::Plain(&[]), id));
        let words = |words: &[&str]| {
            (!words.is_empty()).then(|| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
        };
        let mut run = RunConfig::default();
        run.set_entrypoint(words(entrypoint)).set_cmd(words(cmd));
        Image { id, modules, run, platform: unspecified_platform(), root: None, spin: None }
    }

    fn builtin(&self, id: &Digest) -> Option<Builtin> {
        self.inner.builtins.read().values().find(|builtin| builtin.digest == *id).cloned()
    }
}
