//! Deletes the metadata that a snapshot shows to be unused, while any server may be accepting pushes.
//!
//! A push writes every key that it relies on, and fails if one is missing: see [`MetadataStore::put_manifest`]. A key is
//! deleted only if it has not been written since the snapshot, and only after everything that refers to it. So either
//! the push fails or its whole image remains, and pushes of other images never delay a deletion.

use std::collections::{HashMap, HashSet};

use crate::metadata::{DELETES_MAX, Inventory, MetadataStore, manifest_key, referenced_keys};
use crate::response::RegistryError;

/// Maximum levels of indexes, manifests and links that one deletion follows, since each costs a transaction. The next
/// garbage collection continues.
const LEVELS_MAX: usize = 8;

/// The manifests and links to delete, and what refers to them.
pub(crate) struct Deletion {
    /// The revision of the snapshot.
    revision: i64,
    candidates: Vec<Candidate>,
    /// The position of each key in `candidates`.
    positions: HashMap<String, usize>,
}

struct Candidate {
    /// Its key, followed by that of a tag which is deleted with it.
    keys: Vec<String>,
    /// The number of tags and manifests that still refer to it.
    referrers: usize,
    /// The positions of the candidates that it refers to.
    references: Vec<usize>,
}

impl Deletion {
    /// Plans to delete those of the distinct `keys` that nothing else in `inventory` refers to.
    pub(crate) fn new(inventory: &Inventory, keys: Vec<String>) -> Self {
        let positions: HashMap<String, usize> = keys.iter().cloned().zip(0..).collect();
        let candidate = |key| Candidate { keys: vec![key], referrers: 0, references: Vec::new() };
        let candidates = keys.into_iter().map(candidate).collect();
        let mut deletion = Self { revision: inventory.revision, candidates, positions };
        if deletion.candidates.is_empty() {
            return deletion;
        }

        for (repository, _, digest) in &inventory.tags {
            deletion.count_referrer(&[manifest_key(repository, digest)]);
        }
        for (repository, digest, stored) in &inventory.manifests {
            let references = deletion.count_referrer(&referenced_keys(repository, stored));
            if let Some(&position) = deletion.positions.get(&manifest_key(repository, digest)) {
                deletion.candidates[position].references = references;
            }
        }
        deletion
    }

    /// Counts a referrer of each of `keys`, and returns the positions of those that are candidates.
    fn count_referrer(&mut self, keys: &[String]) -> Vec<usize> {
        let found: Vec<usize> = keys.iter().filter_map(|key| self.positions.get(key).copied()).collect();
        for &position in &found {
            self.candidates[position].referrers += 1;
        }
        found
    }

    /// Deletes a tag together with its manifest. Returns `false`, and keeps both, if the manifest has another referrer.
    pub(crate) fn include_tag(&mut self, manifest: &str, tag: String) -> bool {
        let Some(&position) = self.positions.get(manifest) else { return false };
        let candidate = &mut self.candidates[position];
        if candidate.referrers != 1 {
            return false;
        }
        candidate.referrers = 0;
        candidate.keys.push(tag);
        true
    }

    /// Deletes what is still unused, and returns those keys.
    pub(crate) async fn execute(self, store: &MetadataStore) -> Result<HashSet<String>, RegistryError> {
        let Self { revision, mut candidates, .. } = self;
        let mut unused: Vec<usize> =
            (0..candidates.len()).filter(|&position| candidates[position].referrers == 0).collect();
        let mut deleted = HashSet::new();

        for _ in 0..LEVELS_MAX {
            let level = std::mem::take(&mut unused);
            for chunk in level.chunks(DELETES_MAX) {
                let groups: Vec<Vec<String>> =
                    chunk.iter().map(|&position| candidates[position].keys.clone()).collect();
                let results = store.delete_unchanged(groups, revision).await?;

                for (&position, is_deleted) in chunk.iter().zip(results) {
                    if is_deleted {
                        deleted.extend(std::mem::take(&mut candidates[position].keys));
                        unused.extend(release_references(&mut candidates, position));
                    }
                }
            }
        }
        Ok(deleted)
    }
}

/// Returns the positions of the candidates to which only the deleted one at `position` referred.
fn release_references(candidates: &mut [Candidate], position: usize) -> Vec<usize> {
    let mut references = std::mem::take(&mut candidates[position].references);
    references.retain(|&reference| {
        candidates[reference].referrers -= 1;
        candidates[reference].referrers == 0
    });
    references
}
