//! Finds garbage: manifests unreachable from any tag or retained image, and blobs that no manifest references. Both get
//! a grace period, since a pull or push may be in progress. Pure.

use std::collections::{HashMap, HashSet};

use coracle_images::{Digest, Document, Reference};

use crate::metadata::{Inventory, StoredManifest, link_key, manifest_key};

/// Grace period for an untagged manifest: pods may still pull it by digest.
pub(crate) const UNTAGGED_S: i64 = 7 * 24 * 3600;
/// The shorter grace period used when the quota is reached.
pub(crate) const UNTAGGED_SHORT_S: i64 = 3600;
/// Grace period for a blob whose manifest has not been pushed yet.
pub(crate) const UNREFERENCED_S: i64 = 3600;

/// The digests that a manifest references: an image's blobs, or an index's manifests.
pub(crate) fn references(stored: &StoredManifest) -> Vec<Digest> {
    Document::parse(stored.text.as_bytes()).and_then(|document| document.references()).unwrap_or_default()
}

/// Returns the store keys that can be deleted at `now`, keeping untagged manifests for `untagged_s`.
pub(crate) fn find(
    inventory: &Inventory,
    retained: &HashSet<Reference>,
    untagged_s: i64,
    now: i64,
) -> Vec<String> {
    let mut live: HashSet<(&str, Digest)> =
        inventory.tags.iter().map(|(repository, _, digest)| (repository.as_str(), *digest)).collect();
    live.extend(retained.iter().filter_map(|image| Some((image.path(), image.digest()?))));
    for (repository, digest, stored) in &inventory.manifests {
        if now.saturating_sub(stored.at) < untagged_s {
            live.insert((repository, *digest));
        }
    }
    // An index keeps its manifests alive, and indexes may be nested.
    let by_key: HashMap<_, _> = inventory
        .manifests
        .iter()
        .map(|(repository, digest, stored)| ((repository.as_str(), *digest), stored))
        .collect();
    let mut pending: Vec<_> = live.iter().copied().collect();
    while let Some(key @ (repository, _)) = pending.pop() {
        let children = by_key.get(&key).map(|stored| references(stored)).unwrap_or_default();
        pending
            .extend(children.into_iter().map(|digest| (repository, digest)).filter(|key| live.insert(*key)));
    }
    let manifests =
        inventory.manifests.iter().filter(|(repository, digest, _)| !live.contains(&(repository, *digest)));
    let links = inventory.links.iter().filter(|(repository, digest, link)| {
        !live.contains(&(repository, *digest)) && now.saturating_sub(link.at) >= UNREFERENCED_S
    });
    manifests
        .map(|(repository, digest, _)| manifest_key(repository, digest))
        .chain(links.map(|(repository, digest, _)| link_key(repository, digest)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Link;
    use serde_json::json;

    fn stored(text: serde_json::Value, at: i64) -> StoredManifest {
        StoredManifest { media_type: String::new(), text: text.to_string(), at }
    }

    #[test]
    fn retains_everything_reachable_from_tags() {
        let d = |name: &str| Digest::of(name.as_bytes());
        let blob = |name: &str| json!({"digest": d(name), "size": 1, "mediaType": "x"});
        let image =
            |config: &str| json!({"schemaVersion": 2, "config": blob(config), "layers": [blob("shared")]});
        let index = json!({"schemaVersion": 2, "manifests": [blob("child")]});
        let repository = || "a".to_owned();
        let link = Link { size: 1, at: 0 };
        let inventory = Inventory {
            revision: 0,
            tags: vec![(repository(), "v1".into(), d("index"))],
            manifests: vec![
                (repository(), d("index"), stored(index, 0)),
                (repository(), d("child"), stored(image("c1"), 0)),
                (repository(), d("old"), stored(image("c2"), 0)),
                (repository(), d("young"), stored(image("c3"), 90_000)),
            ],
            links: ["c1", "c2", "c3", "shared", "orphan"].map(|name| (repository(), d(name), link)).to_vec(),
        };
        let gone = find(&inventory, &HashSet::new(), 50_000, 100_000);
        assert_eq!(
            gone,
            [manifest_key("a", &d("old")), link_key("a", &d("c2")), link_key("a", &d("orphan"))]
        );
        assert!(find(&inventory, &HashSet::new(), 200_000, 3000).is_empty());
    }

    /// Repeated passes over the inventory would parse 50 million manifests.
    // Threat model: Registry floods
    #[test]
    fn follows_a_long_chain_of_indexes() {
        let digest = |level: u32| Digest::of(&level.to_be_bytes());
        let index = |level: u32| {
            let child = json!({"digest": digest(level.saturating_sub(1)), "size": 1, "mediaType": "x"});
            ("a".to_owned(), digest(level), stored(json!({"schemaVersion": 2, "manifests": [child]}), 0))
        };
        let tags = vec![("a".to_owned(), "v1".to_owned(), digest(9_999))];
        let inventory =
            Inventory { tags, manifests: (0..=10_000).map(index).collect(), ..Inventory::default() };
        assert_eq!(find(&inventory, &HashSet::new(), 1, 100), [manifest_key("a", &digest(10_000))]);
    }
}
