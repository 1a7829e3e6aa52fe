//! Path resolution, one component at a time. Symlinks are followed only here, and only within the container.

use std::borrow::Cow;
use std::sync::Arc;

use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::{Directory, FileNode, Result};
use super::permissions::{Credentials, SEARCH, WRITE};

/// Longest path and longest target of a link, in bytes, as on Linux.
pub(crate) const PATH_BYTES_MAX: usize = 4096;
/// Longest name in a directory, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum symlinks followed while resolving one path.
const LINKS_MAX: usize = 40;
/// Maximum depth of a path into a volume, since each level holds a descriptor while it is resolved.
const HOST_DEPTH_MAX: usize = 128;

/// An open directory that paths are resolved against. Escaping it is an error, except that `..` in the
/// container's root is the root itself.
#[derive(Clone)]
pub(crate) struct BaseDirectory {
    pub(super) directory: Directory,
    pub(super) is_root: bool,
    /// The caller's credentials; `None` skips permission checks.
    pub(super) credentials: Option<Arc<Credentials>>,
}

impl BaseDirectory {
    /// The root of a container's files, for the runtime itself: no permission is checked.
    pub(super) fn root(directory: Directory) -> Self {
        Self { directory, is_root: true, credentials: None }
    }
}

/// The result of resolving a path.
pub(super) struct ResolvedPath {
    /// The parent directory and final component. `None` if the path ends in `.`, `..` or a slash.
    pub(super) entry: Option<(Directory, String)>,
    pub(super) node: Option<FileNode>,
    pub(super) credentials: Option<Arc<Credentials>>,
}

impl ResolvedPath {
    pub(super) fn node(self) -> Result<FileNode> {
        self.node.ok_or(ErrorCode::NoEntry)
    }

    /// Returns the parent and name, after checking that the caller may modify the parent.
    pub(super) fn into_writable_entry(self) -> Result<(Directory, String)> {
        let (directory, name) = self.entry.ok_or(ErrorCode::Busy)?;
        if !directory.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        if let Some(credentials) = &self.credentials {
            credentials.check(directory.permissions(credentials)?, WRITE | SEARCH)?;
        }
        Ok((directory, name))
    }

    /// Like `into_writable_entry`, but also checks the sticky bit, for removing or replacing the entry.
    pub(super) fn into_removable_entry(self) -> Result<(Directory, String)> {
        if let (Some(credentials), Some((directory, _)), Some(node)) =
            (&self.credentials, &self.entry, &self.node)
        {
            credentials.check_sticky(directory.permissions(credentials)?, node.permissions(credentials)?)?;
        }
        self.into_writable_entry()
    }
}

/// Resolves `path`, following a final symlink if `follow`. A missing final component is not an error, since
/// the caller may create it.
pub(super) fn resolve(base: &BaseDirectory, path: &str, follow: bool) -> Result<ResolvedPath> {
    if path.is_empty() {
        return Err(ErrorCode::NoEntry);
    }
    if path.starts_with('/') {
        return Err(ErrorCode::NotPermitted);
    }
    check_path(path)?;

    // The directories from the base to the current one, and the remaining components in reverse order.
    let mut stack = vec![base.directory.clone()];
    let mut rest: Vec<Cow<'_, str>> = path.rsplit('/').map(Cow::Borrowed).collect();
    let mut links = 0;
    while let Some(name) = rest.pop() {
        let current = &stack[stack.len() - 1];
        match &*name {
            "" | "." => continue,
            // The host never resolves `..`, so it cannot lead out of a mount's directory there.
            ".." if stack.len() > 1 => {
                stack.pop();
                continue;
            }
            ".." if base.is_root => continue,
            ".." => return Err(ErrorCode::NotPermitted),
            name if name.len() > NAME_BYTES_MAX => return Err(ErrorCode::NameTooLong),
            _ => {}
        }

        if let Some(credentials) = &base.credentials {
            credentials.check(current.permissions(credentials)?, SEARCH)?;
        }
        let node = current.look_up(&name)?;
        let is_last = rest.is_empty();
        match node {
            Some(FileNode::Link(link)) if follow || !is_last => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(ErrorCode::Loop);
                }
                check_path(&link.target)?;

                // An absolute target starts at the container's root, which is outside of any other base.
                if link.target.starts_with('/') {
                    if !base.is_root {
                        return Err(ErrorCode::NotPermitted);
                    }
                    stack.truncate(1);
                }
                rest.extend(link.target.rsplit('/').map(|name| Cow::Owned(name.to_owned())));
            }
            node if is_last => {
                let entry = Some((current.clone(), name.into_owned()));
                return Ok(ResolvedPath { entry, node, credentials: base.credentials.clone() });
            }
            Some(FileNode::Directory(Directory::Host(_))) if stack.len() >= HOST_DEPTH_MAX => {
                return Err(ErrorCode::NameTooLong);
            }
            Some(FileNode::Directory(directory)) => stack.push(directory),
            Some(_) => return Err(ErrorCode::NotDirectory),
            None => return Err(ErrorCode::NoEntry),
        }
    }

    // The path ends in `.`, `..` or a slash.
    Ok(ResolvedPath {
        entry: None,
        node: stack.pop().map(FileNode::Directory),
        credentials: base.credentials.clone(),
    })
}

/// Returns the directory at an absolute path, creating it and its parents if missing.
pub(super) fn create_dir_all(root: &Directory, path: &str) -> Result<Directory> {
    let base = BaseDirectory::root(root.clone());
    let path = path.trim_matches('/');
    let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
    let mut directory = root.clone();
    for end in ends.filter(|end| *end > 0) {
        let mut found = resolve(&base, &path[..end], true)?;
        if let (None, Some((parent, name))) = (&found.node, &found.entry) {
            parent.create_directory(name, None)?;
            found.node = parent.look_up(name)?;
        }
        directory = match found.node()? {
            FileNode::Directory(directory) => directory,
            _ => return Err(ErrorCode::NotDirectory),
        };
    }
    Ok(directory)
}

/// Whether `path` is `directory` or lies below it. Both are absolute, and no link is followed.
pub(super) fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Validates a path or symlink target.
pub(super) fn check_path(path: &str) -> Result<()> {
    match path {
        path if path.len() > PATH_BYTES_MAX => Err(ErrorCode::NameTooLong),
        path if path.contains('\0') => Err(ErrorCode::Invalid),
        _ => Ok(()),
    }
}
