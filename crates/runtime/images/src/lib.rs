//! Container images: WebAssembly stored under image references, and the native code compiled from it.
//!
//! - [`Reference`] is an image name, parsed and completed as container tools do.
//! - [`Store`] keeps images by digest, on disk or in memory, alongside those that are built into the
//!   program: single modules that were loaded as they are, and images with a manifest, whose files
//!   are unpacked once for all containers.
//! - [`Puller`] pulls from and pushes to registries, and loads archives; [`save`] writes them. See `form` for
//!   image formats, `registry::hosts` for registry configuration, and `pull::signatures` for the signature
//!   policy.
//! - [`AppImage`] packs a module with its files, a static site or a Spin application for a push.
//! - [`BuiltImages`] holds a user's images from `coracle build --tag`.
//! - [`embedded`] separates a module from the layers of files inside it.
//! - [`delta`] is the compressed format in which servers send content to agents.
//! - [`ModuleReport`] is a module's metadata.
//! - [`CodeCache`] keeps compiled code by module and engine, and hands it out only when
//!   its authentication code proves that this node wrote it.
//! - [`start_command`] parses the start commands that `coracle build` stores in an image.
//! - [`builtin`] lists the images and samples embedded in the binary.
//!
//! All nodes of a process share one [`Store`] and one [`CodeCache`]. Nothing here runs or
//! compiles a module. Uploads are packed, and layers unpacked, by the confined [`JOBS`]. What a pull writes counts
//! against its namespace's share of the disk: see [`Usage::check_share`].
//!
//! # On disk
//!
//! ```text
//! <dir>/VERSION             {"format":2,"oldest_reader":2}
//! <dir>/lock                held while the index or the set of blobs changes
//! <dir>/index.json          {"format":2,"images":[{"reference","digest","size"}…]}
//! <dir>/images/<hex>.json   what else is known of an image with a manifest
//! <dir>/blobs/sha256/<hex>  modules, manifests, configurations and layers, exactly as they came
//! <dir>/roots/<hex>/        an image's files; modules among them are links to blobs, and unchanged files are
//!                           links to those of the repository's previous image
//! <dir>/ingest/             what is being fetched; removed after one day to two weeks
//! <dir>/ingest/namespaces/  the same for each namespace, by the hash of its name
//! <dir>/code/key            32 random bytes, mode 0600
//! <dir>/code/<hex>-<hex>    compiled code: see [`CodeCache`] for its byte table
//! ```
//!
//! Every file is written under a temporary name, synced and renamed, so a crash leaves either the old or the
//! new state. Several processes may share a directory: changes happen under the lock, and readers notice a
//! replaced index.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod archive;
mod built;
pub mod builtin;
mod code_cache;
pub mod delta;
mod disk;
pub mod embedded;
mod form;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod index;
mod inspect;
pub mod local;
mod module_size;
mod oci;
mod pack;
mod program;
mod pull;
mod push;
mod registry;
pub mod start_command;
mod store;
mod unpack;
mod weak_map;

pub use archive::{ArchiveError, save};
pub use built::BuiltImages;
pub use code_cache::{CODE_BYTES_MAX, CodeCache, CompilationTarget};
pub use coracle_util::image::{CLUSTER_REGISTRY, Digest, Hasher, InvalidDigest, InvalidReference, Reference};
pub use disk::DiskError;
pub use form::{FormatError, Purpose};
pub use index::OpenError;
pub use inspect::{InspectError, ModuleInfo, ModuleReport};
pub use module_size::{describe_module_limit, module_bytes_max, set_module_bytes_max};
pub use oci::{Document, ManifestError, media, spin_application};
pub use oci_spec::image::{Config as RunConfig, Platform};
pub use pack::{
    AppImage, AppKind, Bundle, ImageSettings, PackError, Selector, SpinSummary, UploadError, check_files,
};
pub use program::{
    NoProgram, PATH_DEFAULT, PROGRAMS_LABEL, PROJECT_DIRECTORY, PROJECT_MARKER, ROOT_OWNED_LABEL,
    find_module, resolve_command,
};
pub use pull::assemble::verify;
pub use pull::blobs::download_code;
pub use pull::download::{Blob, Source, SourceResponse};
pub use pull::{ClusterRegistry, Progress, Pull, PullConfig, PullError, Puller, SignatureError};
pub use push::PushError;
pub use registry::RegistryError;
pub use registry::auth::Credentials;
pub use registry::hosts::HostsError;
pub use store::{
    Builtin, BuiltinEntry, Image, ImageInfo, LoadError, Module, PrivateImage, ReadError, RemoveError, Root,
    SHARE_BYTES_MIN, SpaceError, StaticBytes, Store, Usage,
};
pub use unpack::UnpackError;

/// The confined jobs of this crate.
pub const JOBS: [coracle_confinement::job::Entry; 2] = [
    coracle_confinement::job::Entry::of::<pack::Pack>(),
    coracle_confinement::job::Entry::of::<pull::assemble::Unpack>(),
];

/// Default disk quota of the cluster registry on each server: 10 GiB.
pub const REGISTRY_QUOTA_BYTES: u64 = 10 << 30;
