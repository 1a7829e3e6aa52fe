//! Directories generated on each lookup, like Linux's `/proc` and `/sys`. They use no memory in between.

use std::sync::Arc;

use coracle_util::budget::Budget;

use super::node::Result;
use super::path::is_within;
use super::permissions::Permissions;
use super::tree::{self, Backing, Tree};

/// Files by their relative paths, with their contents.
pub(super) type GeneratedFiles = Vec<(String, String)>;

/// A read-only directory whose files come from a callback.
pub struct GeneratedDirectory {
    texts: Box<dyn Fn() -> GeneratedFiles + Send + Sync>,
    /// What snapshots are charged to.
    budget: Budget,
}

impl GeneratedDirectory {
    pub(super) fn new(texts: impl Fn() -> GeneratedFiles + Send + Sync + 'static) -> Self {
        Self { texts: Box::new(texts), budget: Budget::default() }
    }

    pub(super) fn charged_to(self, budget: &Budget) -> Self {
        Self { budget: budget.clone(), ..self }
    }

    /// Applies masked paths, given the `mount_path`: masked files and directories appear empty.
    pub(super) fn masked(self, mount_path: &'static str, masked: Vec<String>) -> Self {
        if masked.is_empty() {
            return self;
        }
        Self::new(move || {
            let mut texts = (self.texts)();
            texts.retain_mut(|(name, text)| {
                let path = format!("{mount_path}/{name}");
                if masked.contains(&path) {
                    text.clear();
                }
                !masked.iter().any(|mask| *mask != path && is_within(&path, mask))
            });
            texts
        })
    }

    /// Generates the directory's current contents.
    pub(super) fn snapshot(&self) -> Result<Arc<tree::Directory>> {
        let texts = (self.texts)();
        let bytes = texts.iter().map(|(_, text)| text.len() as u64).sum();
        let root =
            Tree::create_root(Backing::Memory, (bytes, &self.budget), None, Permissions::root_owned(0o555));
        for (path, text) in texts {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", &path));
            let file = super::subdirectory(Arc::clone(&root), parent, true)?.create_file(name, None)?;
            file.open(true, false)?.write(text.as_bytes(), None)?;
            file.set_mode(0o444)?;
        }
        Ok(root)
    }
}
