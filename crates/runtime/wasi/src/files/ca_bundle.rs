//! Provides the node's CA certificates to guests that implement TLS themselves.

use std::path::PathBuf;
use std::sync::LazyLock;

use coracle_util::budget::Budget;

use super::node::Directory;
use super::path::{BaseDirectory, is_within, resolve};
use super::{MountPoint, MountSource, mount};

/// Where programs look for CA certificates.
pub(crate) const CA_BUNDLE_PATH: &str = "/etc/ssl/certs/ca-certificates.crt";
/// The bundles of Debian and Alpine, Fedora, openSUSE, and macOS.
const NODE_PATHS: [&str; 4] =
    [CA_BUNDLE_PATH, "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem"];

static NODE_BUNDLE: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let configured = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    configured.into_iter().chain(NODE_PATHS.map(PathBuf::from)).find_map(|path| path.canonicalize().ok())
});

/// The canonical path of the node's bundle, if it has one. Not available in a worker.
pub fn node_ca_bundle() -> Option<PathBuf> {
    NODE_BUNDLE.clone()
}

/// Mounts the node's bundle read-only, unless the image has one or one of `mounts` overlaps it. Returns whether it did.
pub(super) fn mount_node_bundle(
    root: &Directory,
    bundle: Option<PathBuf>,
    mounts: &[MountPoint],
    budget: &Budget,
) -> bool {
    let overlaps =
        |mount: &MountPoint| is_within(CA_BUNDLE_PATH, &mount.target) || is_within(&mount.target, "/etc/ssl");
    let found = resolve(&BaseDirectory::root(root.clone()), CA_BUNDLE_PATH.trim_start_matches('/'), false);
    if mounts.iter().any(overlaps) || found.is_ok_and(|found| found.node.is_some()) {
        return false;
    }
    let source = bundle.map(MountSource::File);
    source.is_some_and(|source| {
        mount(root, CA_BUNDLE_PATH, source, false, super::Ownership::default(), budget).is_ok()
    })
}
