//! The input and output files of a run.
//!
//! Both are only ever in the container's own tree. Nothing here follows a link in their paths or enters a mount, and so
//! nothing reads or changes a volume, a Secret or a device.

use std::io;
use std::sync::Arc;

use coracle_cri::runs::{FILES_BYTES_MAX, FILES_MAX, OUTPUT_DIRECTORY, is_valid_path};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::host::{Mount, MountBacking};
use super::node::{Directory, FileNode, OpenFile, Result};
use super::path::{BaseDirectory, resolve};
use super::tree::{self, TreeInode};
use super::{ContainerFs, Ownership, tree_file};
use crate::run::RunFile;

/// The directory whose files a run returns.
pub(crate) struct OutputDirectory {
    top: Arc<tree::Directory>,
    /// Set if the root is read-only, where the directory is a writable mount of itself.
    mounted: Option<Arc<tree::Directory>>,
}

/// What a run has left in its [`OutputDirectory`].
#[derive(Default)]
pub(crate) struct OutputFiles {
    /// The regular files that are within the limits, sorted by path.
    pub(crate) files: Vec<(RunFile, OutputFile)>,
    /// Why the first entry that is missing was skipped, and how many others were.
    pub(crate) error: Option<String>,
    skipped: usize,
}

/// A regular file of the container's own tree.
pub(crate) struct OutputFile(Arc<tree_file::File>);

impl ContainerFs {
    /// Makes the output directory writable for every user, and creates it if it is missing. Does not block.
    pub(crate) fn create_output_directory(&self) -> Result<OutputDirectory> {
        let top = Arc::clone(self.top()?);
        if top.look_up(output_name())?.is_none() {
            top.create_directory(output_name(), None)?;
        }
        let Some(TreeInode::Directory(directory)) = top.look_up(output_name())? else {
            return Ok(OutputDirectory { top, mounted: None });
        };

        directory.set_mode(0o1777)?;
        if self.0.writable {
            return Ok(OutputDirectory { top, mounted: None });
        }
        let backing = MountBacking::Tree(Arc::clone(&directory));
        top.mount(output_name(), Mount::new(backing, true, Ownership::default()))?;
        Ok(OutputDirectory { top, mounted: Some(directory) })
    }

    /// Creates an empty file and its parents below `working_dir`, which belong to the container's user. It replaces a
    /// file or a link of the image. Blocking.
    pub(crate) fn create_input_file(&self, working_dir: &str, path: &str) -> io::Result<OpenFile> {
        self.create_below(working_dir, path).map_err(|code| match code {
            ErrorCode::CrossDevice | ErrorCode::Busy => io::Error::other("the path leads into a mount"),
            ErrorCode::Loop => io::Error::other("the path leads through a symbolic link"),
            code => io::Error::other(code.to_string()),
        })
    }

    /// Deletes the container's own files, and releases their storage and memory, even if clones of this handle remain.
    /// Blocks if the container has written any.
    pub(crate) fn clear(&self) {
        if let Ok(top) = self.top() {
            top.clear_tree();
        }
    }

    fn create_below(&self, working_dir: &str, path: &str) -> Result<OpenFile> {
        let top = self.top()?;
        let root = BaseDirectory::root(Directory::Tree(Arc::clone(top), true));
        let mut directory = match resolve(&root, &format!("./{working_dir}"), true)?.node()? {
            FileNode::Directory(Directory::Tree(found, _)) if found.is_in_same_tree(top) => found,
            FileNode::Directory(_) => return Err(ErrorCode::CrossDevice),
            FileNode::File(_) | FileNode::Link(_) => return Err(ErrorCode::NotDirectory),
        };

        let owner = Some(&*self.0.credentials);
        let mut parents = path.split('/');
        let name = parents.next_back().ok_or(ErrorCode::Invalid)?;
        for parent in parents {
            if directory.look_up(parent)?.is_none() {
                directory.create_directory(parent, owner)?;
            }
            directory = match directory.look_up(parent)? {
                Some(TreeInode::Directory(next)) => next,
                Some(TreeInode::Mount(_)) => return Err(ErrorCode::CrossDevice),
                Some(TreeInode::Link(_)) => return Err(ErrorCode::Loop),
                Some(TreeInode::File(_)) | None => return Err(ErrorCode::NotDirectory),
            };
        }

        if directory.look_up(name)?.is_some() {
            directory.remove_file(name)?;
        }
        let file = directory.create_file(name, owner)?.open(true, false)?;
        Ok(OpenFile::Tree(Arc::new(file)))
    }

    fn top(&self) -> Result<&Arc<tree::Directory>> {
        self.0.top.as_ref().ok_or(ErrorCode::NoEntry)
    }
}

impl OutputDirectory {
    /// Whether [`Self::list`] is unnecessary. Does not block.
    pub(crate) fn is_known_empty(&self) -> bool {
        match self.node() {
            Ok(None) => true,
            Ok(Some(TreeInode::Directory(directory))) => directory.is_known_empty(),
            Ok(Some(_)) | Err(_) => false,
        }
    }

    /// Finds the files. The limit on the length of their paths also bounds their depth. Blocking.
    pub(crate) fn list(&self) -> OutputFiles {
        let mut found = OutputFiles::default();
        match self.node() {
            Ok(None) => {}
            Ok(Some(TreeInode::Directory(directory))) => found.add_directory(&directory, ""),
            Ok(Some(_)) => found.skip("", "expected a directory that is not a link or a mount"),
            Err(code) => found.skip("", &code.to_string()),
        }
        found.files.sort_by(|one, other| one.0.path.cmp(&other.0.path));
        if let Some(error) = &mut found.error
            && found.skipped > 1
        {
            *error = format!("{error} (and {} more)", found.skipped - 1);
        }
        found
    }

    /// The guest may have replaced the directory.
    fn node(&self) -> Result<Option<TreeInode>> {
        match &self.mounted {
            Some(directory) => Ok(Some(TreeInode::Directory(Arc::clone(directory)))),
            None => self.top.look_up(output_name()),
        }
    }
}

impl OutputFiles {
    /// `prefix` is empty or ends with a slash.
    fn add_directory(&mut self, directory: &tree::Directory, prefix: &str) {
        let entries = match directory.list(None, usize::MAX) {
            Ok(entries) => entries,
            Err(code) => return self.skip(prefix, &code.to_string()),
        };
        for (name, _) in entries {
            let path = format!("{prefix}{name}");
            if !is_valid_path(&path) {
                self.skip(&path, "the path is too long, or has a backslash or a control character");
                continue;
            }
            match directory.look_up(&name) {
                Ok(None) => {}
                Ok(Some(TreeInode::Directory(child))) => self.add_directory(&child, &format!("{path}/")),
                Ok(Some(TreeInode::File(file))) => self.add_file(path, file),
                Ok(Some(TreeInode::Link(_))) => self.skip(&path, "symbolic links are not returned"),
                Ok(Some(TreeInode::Mount(_))) => self.skip(&path, "mounts are not returned"),
                Err(code) => self.skip(&path, &code.to_string()),
            }
        }
    }

    fn add_file(&mut self, path: String, file: Arc<tree_file::File>) {
        if self.files.len() >= FILES_MAX {
            return self.skip(&path, &format!("a run can return at most {FILES_MAX} files"));
        }
        let size = match file.stat() {
            Ok(stat) => stat.size,
            Err(code) => return self.skip(&path, &code.to_string()),
        };

        let used: u64 = self.files.iter().map(|(known, _)| known.size).sum();
        if size > FILES_BYTES_MAX - used {
            return self.skip(&path, &format!("a run can return at most {} MiB", FILES_BYTES_MAX >> 20));
        }
        self.files.push((RunFile { path, size }, OutputFile(file)));
    }

    fn skip(&mut self, path: &str, reason: &str) {
        self.skipped += 1;
        self.error
            .get_or_insert_with(|| format!("skipped {OUTPUT_DIRECTORY}/{}: {reason}", path.escape_debug()));
    }
}

impl OutputFile {
    /// Opens it for reading. Blocking.
    pub(crate) fn open(&self) -> Result<OpenFile> {
        Ok(OpenFile::Tree(Arc::new(self.0.open(false, false)?)))
    }
}

/// The name of the output directory in the root.
fn output_name() -> &'static str {
    OUTPUT_DIRECTORY.trim_start_matches('/')
}
