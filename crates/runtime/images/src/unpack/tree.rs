//! An image's file tree in memory, while its layers are merged.
//!
//! No path escapes the image: `..` in a name is rejected, intermediate symlinks are resolved within the tree,
//! and symlink targets are rewritten to be relative and to resolve within the root. Writing the tree to disk
//! traverses only real directories.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

/// Longest path within an image, in bytes (PATH_MAX of Linux).
pub(super) const PATH_BYTES_MAX: usize = 4096;
/// Longest name of one file, in bytes (NAME_MAX of Linux).
const NAME_BYTES_MAX: usize = 255;
/// Maximum directory depth.
const DEPTH_MAX: usize = 128;
/// Links followed on the way to one file (MAXSYMLINKS of Linux).
const LINKS_MAX: usize = 40;

/// The most memory that the entries of an image may take, in bytes, including those that later layers replace.
const TREE_BYTES_MAX: usize = 64 << 20;
/// The memory of an entry besides its path and link target, in bytes.
const ENTRY_BYTES: usize = 96;
/// The most entries that fit into that memory.
pub(super) const ENTRIES_MAX: usize = TREE_BYTES_MAX / ENTRY_BYTES;

/// The mode of implicitly created parent directories.
const DIRECTORY_MODE: u32 = 0o755;

/// Why a member's path is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathError {
    #[error("path escapes the image root")]
    EscapesRoot,
    #[error("a parent path component is not a directory")]
    NotADirectory,
    #[error("too many levels of symbolic links")]
    TooManyLinks,
    #[error("path is too long or too deeply nested")]
    TooLong,
    #[error("link target does not exist in the image")]
    NoTarget,
    #[error("the image has too many files, or their names are too long")]
    TooMany,
}

/// A file of the image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TreeEntry {
    /// A directory and its mode.
    Directory(u32),
    /// A file, by the index of its content.
    File(usize),
    /// A symlink and its original target.
    Link(Vec<u8>),
}

impl TreeEntry {
    fn is_directory(&self) -> bool {
        matches!(self, Self::Directory(_))
    }
}

#[derive(Debug)]
struct Entry {
    node: TreeEntry,
    /// Which layer put it there.
    layer: usize,
}

/// Entries by path, without leading or trailing slashes. Directories sort before their contents.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    /// The memory of all entries that were ever added.
    bytes: usize,
    entries: BTreeMap<Vec<u8>, Entry>,
    layer: usize,
    /// The paths that a whiteout of this layer has yet to look at. Each is visited once, however many whiteouts cover it.
    lower: BTreeSet<Vec<u8>>,
    /// The paths that join `lower` with the next layer.
    upper: Vec<Vec<u8>>,
}

impl Tree {
    /// Starts the next layer.
    pub(super) fn next_layer(&mut self) {
        self.layer += 1;
        self.lower.extend(self.upper.drain(..));
    }

    /// Iterates over all entries, parents first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &TreeEntry)> {
        self.entries.iter().map(|(path, entry)| (path.as_slice(), &entry.node))
    }

    /// Inserts or replaces the entry at `name`. A directory that replaces another keeps its contents.
    pub(super) fn put(&mut self, name: &[u8], node: TreeEntry) -> Result<(), PathError> {
        let path = self.resolve(name)?;
        if path.is_empty() {
            // The root itself, which is always there.
            return if node.is_directory() { Ok(()) } else { Err(PathError::NotADirectory) };
        }
        let target_bytes = if let TreeEntry::Link(target) = &node { target.len() } else { 0 };
        if target_bytes > PATH_BYTES_MAX {
            return Err(PathError::TooLong);
        }
        self.bytes += ENTRY_BYTES + path.len() + target_bytes;
        if self.bytes > TREE_BYTES_MAX {
            return Err(PathError::TooMany);
        }
        self.make_parents(&path);
        if !node.is_directory() {
            self.remove_below(&path);
        }
        let layer = self.layer;
        self.upper.push(path.clone());
        self.entries.insert(path, Entry { node, layer });
        Ok(())
    }

    /// Adds `name` as a hard link to `target`.
    pub(super) fn hard_link(&mut self, name: &[u8], target: &[u8]) -> Result<(), PathError> {
        let target = self.resolve(target)?;
        let node = self.entries.get(&target).map(|entry| entry.node.clone());
        match node {
            Some(TreeEntry::Directory(_)) | None => Err(PathError::NoTarget),
            Some(node) => self.put(name, node),
        }
    }

    /// Applies a whiteout: removes lower layers' entries at and below `name`.
    pub(super) fn white_out(&mut self, name: &[u8]) -> Result<(), PathError> {
        let path = self.resolve(name)?;
        self.remove_lower_below(&path);
        self.remove_if_lower(&path);
        Ok(())
    }

    /// Applies an opaque whiteout: removes lower layers' entries in the directory `name`.
    pub(super) fn white_out_opaque(&mut self, name: &[u8]) -> Result<(), PathError> {
        let path = self.resolve(name)?;
        self.remove_lower_below(&path);
        Ok(())
    }

    /// Returns the entry at `name`, following all symlinks; `None` if it is dangling.
    pub(super) fn resolve_symlinks(&self, name: &[u8]) -> Option<&TreeEntry> {
        let path = self.walk(split(name).ok()?).ok()?;
        self.entries.get(&path).map(|entry| &entry.node)
    }

    /// Returns the target to write to disk for the symlink at `path`. It stays within the root, and leads where
    /// `target` does in a container.
    pub(super) fn symlink_target_on_disk(&self, path: &[u8], target: &[u8]) -> Vec<u8> {
        let lexical = confine_symlink_target(path, target);
        if lexical == target {
            return lexical;
        }
        let parent = &path[..path.iter().rposition(|b| *b == b'/').unwrap_or(0)];
        let follow = |name: &[u8]| split(name).and_then(|parts| self.walk(parts));
        match (follow(path), follow(&joined(parent, &lexical))) {
            // Removing `name/..` changes the destination if `name` is a symlink.
            (Ok(intended), reached) if reached.as_ref() != Ok(&intended) => {
                confine_symlink_target(path, &[b"/".as_slice(), intended.as_slice()].concat())
            }
            _ => lexical,
        }
    }

    /// Resolves `name`, following symlinks in all but the last component.
    fn resolve(&self, name: &[u8]) -> Result<Vec<u8>, PathError> {
        let mut parts = split(name)?;
        if parts.iter().any(|part| part == b"..") {
            return Err(PathError::EscapesRoot);
        }
        let Some(last) = parts.pop_back() else { return Ok(Vec::new()) };
        let parent = self.walk(parts)?;
        if matches!(self.entries.get(&parent).map(|entry| &entry.node), Some(TreeEntry::File(_))) {
            return Err(PathError::NotADirectory);
        }
        if parent.split(|b| *b == b'/').count() > DEPTH_MAX {
            return Err(PathError::TooLong);
        }
        let path = joined(&parent, &last);
        if path.len() > PATH_BYTES_MAX { Err(PathError::TooLong) } else { Ok(path) }
    }

    fn walk(&self, parts: VecDeque<Vec<u8>>) -> Result<Vec<u8>, PathError> {
        let mut current = Vec::new();
        let mut rest = parts;
        let mut links = 0;
        while let Some(part) = rest.pop_front() {
            if part == b".." {
                // As in a container, `..` of the root is the root.
                current.truncate(current.iter().rposition(|b| *b == b'/').unwrap_or(0));
                continue;
            }
            let next = joined(&current, &part);
            match self.entries.get(&next).map(|entry| &entry.node) {
                Some(TreeEntry::Link(target)) => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(PathError::TooManyLinks);
                    }
                    if target.starts_with(b"/") {
                        current.clear();
                    }
                    for part in split(target)?.into_iter().rev() {
                        rest.push_front(part);
                    }
                }
                Some(TreeEntry::File(_)) if !rest.is_empty() => return Err(PathError::NotADirectory),
                _ => current = next,
            }
        }
        Ok(current)
    }

    fn make_parents(&mut self, path: &[u8]) {
        for (end, _) in path.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
            let layer = self.layer;
            let parent = path[..end].to_vec();
            let new = || Entry { node: TreeEntry::Directory(DIRECTORY_MODE), layer };
            if !self.entries.contains_key(&parent) {
                self.bytes += ENTRY_BYTES + end;
                self.upper.push(parent.clone());
            }
            let entry = self.entries.entry(parent).or_insert_with(new);
            if !entry.node.is_directory() {
                entry.node = new().node;
            }
        }
    }

    fn remove_below(&mut self, path: &[u8]) {
        let below: Vec<Vec<u8>> = self.descendants(path).map(<[u8]>::to_vec).collect();
        for path in below {
            self.entries.remove(&path);
        }
    }

    /// Removes what lower layers have put below `path`; the root's path is empty.
    fn remove_lower_below(&mut self, path: &[u8]) {
        let start = prefix_below(path);
        let below = self.lower.range(start.clone()..).take_while(|path| path.starts_with(&start));
        let below: Vec<Vec<u8>> = below.cloned().collect();
        // Remove children before their parents.
        for path in below.into_iter().rev() {
            self.lower.remove(&path);
            self.remove_if_lower(&path);
            if self.entries.contains_key(&path) {
                self.upper.push(path);
            }
        }
    }

    /// Removes an entry of a lower layer, unless it still has children from this one.
    fn remove_if_lower(&mut self, path: &[u8]) {
        let is_old = self.entries.get(path).is_some_and(|entry| entry.layer < self.layer);
        if is_old && self.descendants(path).next().is_none() {
            self.entries.remove(path);
        }
    }

    fn descendants(&self, path: &[u8]) -> impl Iterator<Item = &[u8]> {
        let start = prefix_below(path);
        let paths = self.entries.range(start.clone()..).map(|(path, _)| path.as_slice());
        paths.take_while(move |path| path.starts_with(&start))
    }
}

/// Rewrites a symlink target to be relative and lexically within the root, so that it works wherever the
/// image is unpacked. A target that already qualifies is unchanged.
///
/// The result has `..` only at its start, where it climbs real directories. After a name, which may be
/// another symlink, `..` could leave the root.
pub(super) fn confine_symlink_target(path: &[u8], target: &[u8]) -> Vec<u8> {
    let depth = path.iter().filter(|b| **b == b'/').count();
    let mut must_rewrite = target.starts_with(b"/");
    let mut up: usize = if must_rewrite { depth } else { 0 };
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in target.split(|b| *b == b'/').filter(|part| !part.is_empty() && *part != b".") {
        match part {
            b".." if parts.pop().is_some() => must_rewrite = true,
            b".." if up < depth => up += 1,
            b".." => must_rewrite = true,
            part => parts.push(part),
        }
    }
    if !must_rewrite && !target.is_empty() {
        return target.to_vec();
    }
    let all: Vec<&[u8]> = std::iter::repeat_n(&b".."[..], up).chain(parts).collect();
    if all.is_empty() { b".".to_vec() } else { all.join(&b'/') }
}

fn split(name: &[u8]) -> Result<VecDeque<Vec<u8>>, PathError> {
    if name.len() > PATH_BYTES_MAX || name.contains(&0) {
        return Err(PathError::TooLong);
    }
    let parts = name.split(|b| *b == b'/').filter(|part| !part.is_empty() && *part != b".");
    let parts: VecDeque<Vec<u8>> = parts.map(<[u8]>::to_vec).collect();
    if parts.iter().any(|part| part.len() > NAME_BYTES_MAX) { Err(PathError::TooLong) } else { Ok(parts) }
}

/// The prefix of the paths in a directory.
fn prefix_below(path: &[u8]) -> Vec<u8> {
    if path.is_empty() { Vec::new() } else { joined(path, b"") }
}

fn joined(parent: &[u8], name: &[u8]) -> Vec<u8> {
    if parent.is_empty() { name.to_vec() } else { [parent, name].join(&b'/') }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(tree: &Tree) -> Vec<String> {
        tree.iter().map(|(path, _)| String::from_utf8_lossy(path).into_owned()).collect()
    }

    #[test]
    fn paths_cannot_escape_the_root() {
        let mut tree = Tree::default();
        for name in ["../x", "a/../../x", "/..", "a/.."] {
            assert_eq!(tree.put(name.as_bytes(), TreeEntry::File(0)), Err(PathError::EscapesRoot), "{name}");
        }
        tree.put(b"/etc/./x/", TreeEntry::File(0)).unwrap();
        tree.put(b"out", TreeEntry::Link(b"/../../etc".to_vec())).unwrap();
        tree.put(b"out/y", TreeEntry::File(1)).unwrap();
        assert_eq!(shown(&tree), ["etc", "etc/x", "etc/y", "out"]);
        tree.put(b"loop", TreeEntry::Link(b"loop".to_vec())).unwrap();
        assert_eq!(tree.put(b"loop/x", TreeEntry::File(0)), Err(PathError::TooManyLinks));
        assert_eq!(tree.put(b"etc/x/y", TreeEntry::File(0)), Err(PathError::NotADirectory));
        assert_eq!(tree.hard_link(b"h", b"nowhere"), Err(PathError::NoTarget));
        tree.hard_link(b"h", b"out/x").unwrap();
        assert_eq!(tree.resolve_symlinks(b"h"), Some(&TreeEntry::File(0)));
        assert_eq!(tree.put(&b"a/".repeat(200), TreeEntry::Directory(0o755)), Err(PathError::TooLong));
    }

    #[test]
    fn whiteouts_remove_lower_layer_entries() {
        let mut tree = Tree::default();
        for file in ["a/1", "a/2", "b/3", "b/c/4", "bb"] {
            tree.put(file.as_bytes(), TreeEntry::File(0)).unwrap();
        }
        tree.next_layer();
        tree.put(b"b/new", TreeEntry::File(1)).unwrap();
        tree.white_out(b"a/1").unwrap();
        tree.white_out_opaque(b"b").unwrap();
        assert_eq!(shown(&tree), ["a", "a/2", "b", "b/new", "bb"]);
        tree.next_layer();
        tree.put(b"a", TreeEntry::File(2)).unwrap();
        tree.white_out(b"b").unwrap();
        assert_eq!(shown(&tree), ["a", "bb"]);
        tree.next_layer();
        tree.white_out_opaque(b"").unwrap();
        assert_eq!(shown(&tree), Vec::<String>::new());
    }

    /// With a scan of the directory for each whiteout, this would not end.
    // Threat model: Hostile layers
    #[test]
    fn repeated_whiteouts_visit_each_entry_once() {
        const COUNT: usize = 30_000;
        let mut tree = Tree::default();
        tree.put(b"d/sub/old", TreeEntry::File(0)).unwrap();
        tree.next_layer();
        for number in 0..COUNT {
            tree.put(format!("d/sub/{number}").as_bytes(), TreeEntry::File(0)).unwrap();
            tree.white_out_opaque(b"d").unwrap();
        }
        assert_eq!(tree.iter().count(), COUNT + 2);
        assert_eq!(tree.lower, BTreeSet::from([b"d".to_vec()]));

        tree.next_layer();
        tree.white_out(b"d").unwrap();
        assert_eq!(tree.iter().count(), 0);
    }

    #[test]
    fn links_are_written_relative_and_within_the_root() {
        for (path, target, written) in [
            ("bin/sh", "/usr/bin/sh", "../usr/bin/sh"),
            ("a", "/", "."),
            ("a/b", "/", ".."),
            ("a/b", "c", "c"),
            ("a/b", "../../../etc/passwd", "../etc/passwd"),
            ("a/b/c", "x/../../../..", "../.."),
            ("a", "../../x", "x"),
        ] {
            let found = confine_symlink_target(path.as_bytes(), target.as_bytes());
            assert_eq!(String::from_utf8_lossy(&found), written, "{path} -> {target}");
        }
    }

    #[test]
    fn bounds_the_memory_of_implicit_parents_and_links() {
        let mut tree = Tree::default();
        assert_eq!(
            tree.put(b"link", TreeEntry::Link(vec![b'a'; PATH_BYTES_MAX + 1])),
            Err(PathError::TooLong)
        );
        let below = "/a-directory-with-a-long-name".repeat(100);
        let added =
            (0..1000).try_for_each(|n| tree.put(format!("{n}{below}").as_bytes(), TreeEntry::File(0)));
        assert_eq!(added, Err(PathError::TooMany));
    }
}
