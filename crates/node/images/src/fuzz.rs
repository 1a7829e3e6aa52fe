//! Fuzzes the parsers of registry responses with the corpus and mutations of it. Nothing may panic or write
//! outside its directory.
//!
//! `FUZZ_SECONDS=60 cargo test -p coracle-images fuzz` runs each target for a minute.

use std::{fs, path::Path};

use coracle_test_support::corpus::Random;
use http::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};

use crate::form::{self, ImageFormat, Purpose};
use crate::oci::{Document, parse_config};
use crate::registry::auth::Challenge;
use crate::unpack::{Limits, Unpacker};

/// Bytes that are significant to some parser.
const SPECIAL_BYTES: &[u8] = b"\0\x0127./-\\\"{}[],:=\x1f\x8b\xff";

fn mutate(data: &mut Vec<u8>, other: &[u8], random: &mut Random) {
    for _ in 0..=random.next(4) {
        let at = random.next(data.len());
        match random.next(6) {
            0 => data.truncate(at),
            1 => data.insert(at, SPECIAL_BYTES[random.next(SPECIAL_BYTES.len())]),
            2 if !data.is_empty() => data[at] = SPECIAL_BYTES[random.next(SPECIAL_BYTES.len())],
            3 if !data.is_empty() => data[at] ^= 1 << random.next(8),
            // Replace a tar block with one from another input.
            4 => {
                let from = other.len() / 512;
                let to = data.len() / 512;
                let from = random.next(from) * 512;
                let to = random.next(to) * 512;
                let block = other.get(from..).map_or(&[][..], |rest| &rest[..rest.len().min(512)]);
                let end = (to + block.len()).min(data.len());
                data.splice(to.min(end)..end, block.iter().copied());
            }
            _ => fix_checksums(data),
        }
    }
    fix_checksums(data);
}

/// Recomputes tar header checksums, which would otherwise reject every mutation.
fn fix_checksums(data: &mut [u8]) {
    for header in data.chunks_exact_mut(512).filter(|block| block[257..262] == *b"ustar") {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    }
}

fn run(name: &str, fuzz: fn(&[u8])) {
    let change = |data: &mut Vec<u8>, corpus: &[Vec<u8>], random: &mut Random| {
        mutate(data, &corpus[random.next(corpus.len())], random);
    };
    coracle_test_support::corpus::run(&format!("crates/node/images/fuzz/corpus/{name}"), 8, change, fuzz);
}

/// Manifests, indexes and configurations: whatever parses must round-trip.
#[test]
fn manifest() {
    run("manifest", |data| {
        let config = serde_json::json!(parse_config(data));
        assert_eq!(serde_json::json!(parse_config(config.to_string().as_bytes())), config);
        match Document::parse(data) {
            Ok(Document::Image(manifest)) => {
                let text = serde_json::to_vec(&manifest).unwrap();
                assert!(matches!(Document::parse(&text), Ok(Document::Image(again)) if again == manifest));
                let _ = ImageFormat::of(&manifest, data, Purpose::Run);
            }
            Ok(Document::Index(index)) => drop(form::select_manifest(&index).is_ok()),
            Err(_) => {}
        }
    });
}

/// A layer applied twice: all resulting files and link targets must stay inside the root.
#[test]
fn layer() {
    run("layer", |data| {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits { bytes: 1 << 20, members: 100 };
        let mut unpacker = Unpacker::new(dir.path().join("scratch"), limits).unwrap();
        let root = dir.path().join("root");
        // The file system may still reject a name, for example one that is too long.
        if unpacker.apply_layer(data).is_ok()
            && unpacker.apply_layer(data).is_ok()
            && unpacker.write(&root).is_ok()
        {
            stays_within(&root.canonicalize().unwrap(), &root);
        }
        drop(unpacker);
        let left: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert!(left.iter().all(|name| name == "root"), "{left:?}");
    });
}

fn stays_within(root: &Path, dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if let Ok(real) = entry.path().canonicalize() {
            assert!(real.starts_with(root), "{} resolves to {}", entry.path().display(), real.display());
        }
        if entry.file_type().unwrap().is_dir() {
            stays_within(root, &entry.path());
        }
    }
}

/// `WWW-Authenticate` challenges.
#[test]
fn challenge() {
    run("challenge", |data| {
        let Ok(value) = HeaderValue::from_bytes(data) else { return };
        let mut headers = HeaderMap::new();
        headers.insert(WWW_AUTHENTICATE, value);
        let _ = Challenge::from_headers(&headers);
    });
}
