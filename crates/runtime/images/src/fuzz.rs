//! Fuzz targets for uploads and registry responses. Each returns whether it accepted its input.
#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use std::fs;
use std::path::Path;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};

use crate::form::{self, ImageFormat, Purpose};
use crate::oci::{Document, parse_config};
use crate::registry::auth::Challenge;
use crate::unpack::Limits;
use crate::unpack::testing::{self, ApplyLayers};
use crate::{AppImage, Bundle};

/// The size limit after decompression. It is small, so that exceeding it by far also exceeds the fuzzer's memory limit.
const UNPACKED_BYTES_MAX: u64 = 1 << 20;

/// Parses manifests, indexes and configurations, which must round-trip.
pub fn oci_manifest(data: &[u8]) -> bool {
    let config = serde_json::json!(parse_config(data));
    assert_eq!(serde_json::json!(parse_config(config.to_string().as_bytes())), config);
    match Document::parse(data) {
        Ok(Document::Image(manifest)) => {
            let text = serde_json::to_vec(&manifest).unwrap();
            assert!(matches!(Document::parse(&text), Ok(Document::Image(again)) if again == manifest));
            ImageFormat::of(&manifest, data, Purpose::Run).is_ok()
        }
        Ok(Document::Index(index)) => form::select_manifest(&index).is_ok(),
        Err(_) => false,
    }
}

/// Applies a layer twice. All resulting files and link targets must stay inside the root.
pub fn layer(data: &[u8]) -> bool {
    // On a disk, syncing the files would take most of the time.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let limits = Limits { bytes: UNPACKED_BYTES_MAX, members: 100 };
    let root = dir.path().join("root");
    let data = with_checksums(data);

    // The file system may still reject a name, for example one that is too long.
    let is_accepted = testing::run(&ApplyLayers(2, limits), &[data.clone(), data], &root).is_ok();
    if is_accepted {
        assert_stays_within(&root.canonicalize().unwrap(), &root);
    }
    let left: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name == "root"), "{left:?}");
    is_accepted
}

/// Packs an upload, which is a module or an archive. The image must have a valid manifest.
pub fn bundle(data: &[u8]) -> bool {
    let body = Bytes::from(with_checksums(data));
    let packed = if Bundle::is_archive(&body) {
        Bundle::from_archive(&body, UNPACKED_BYTES_MAX).and_then(AppImage::from_bundle)
    } else {
        AppImage::from_body(body)
    };
    let Ok(image) = packed else { return false };
    assert!(oci_manifest(&image.manifest), "a node would reject the image");
    true
}

/// Parses a `WWW-Authenticate` challenge.
pub fn registry_challenge(data: &[u8]) -> bool {
    let Ok(value) = HeaderValue::from_bytes(data) else { return false };
    Challenge::from_headers(&HeaderMap::from_iter([(WWW_AUTHENTICATE, value)])).is_some()
}

/// Recomputes tar header checksums, which would otherwise reject every mutation.
fn with_checksums(data: &[u8]) -> Vec<u8> {
    let mut data = data.to_vec();
    for header in data.as_chunks_mut::<512>().0.iter_mut().filter(|block| block[257..262] == *b"ustar") {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    }
    data
}

fn assert_stays_within(root: &Path, dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if let Ok(real) = entry.path().canonicalize() {
            assert!(real.starts_with(root), "{} resolves to {}", entry.path().display(), real.display());
        }
        if entry.file_type().unwrap().is_dir() {
            assert_stays_within(root, &entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::corpus::replay;

    #[test]
    fn bundle() {
        replay("bundle", super::bundle);
    }

    // Threat model: Hostile layers
    #[test]
    fn layer() {
        replay("layer", super::layer);
    }

    #[test]
    fn oci_manifest() {
        replay("oci_manifest", super::oci_manifest);
    }

    #[test]
    fn registry_challenge() {
        replay("registry_challenge", super::registry_challenge);
    }
}
