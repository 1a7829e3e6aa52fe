//! Measures the store's disk usage.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::Store;

/// The store's disk usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in blobs and compiled code.
    pub bytes: u64,
    /// Files.
    pub inodes: u64,
}

impl Store {
    /// The disk usage of images and compiled code. Blocks while it lists files.
    pub fn usage(&self) -> Usage {
        let Some(dir) = self.inner.existing_dir() else {
            return Usage::default();
        };
        // Each image can have thousands of files, which change only with the index.
        let images = self.loaded_images();
        let mut measured = self.inner.measured.lock();
        measured.take_if(|(known, _)| *known != images);
        let measure = || (images, add_usage(Usage::default(), &dir, &["blobs/sha256", "roots"]));
        add_usage(measured.get_or_insert_with(measure).1, &dir, &["code", "ingest"])
    }
}

fn add_usage(mut usage: Usage, dir: &Path, subdirectories: &[&str]) -> Usage {
    // Count hard links once: a module is both a blob and a file of its image.
    let mut seen = HashSet::new();
    let mut rest: Vec<PathBuf> = subdirectories.iter().map(|sub| dir.join(sub)).collect();
    while let Some(dir) = rest.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            // Does not follow symlinks.
            let Ok(meta) = entry.metadata() else { continue };
            if meta.is_dir() {
                rest.push(entry.path());
            } else if meta.nlink() > 1 && !seen.insert(meta.ino()) {
                continue;
            }
            usage.bytes += meta.blocks() * 512;
            usage.inodes += 1;
        }
    }
    usage
}
