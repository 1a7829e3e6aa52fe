//! From a path to what it leads to, step by step. Links are followed here and nowhere else: as text,
//! within the container.

use std::borrow::Cow;
use std::sync::Arc;

use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::node::{Directory, FileNode, Result};
use super::permissions::{Credentials, SEARCH, WRITE};

/// Longest path and longest target of a link, in bytes, as on Linux.
pub(crate) const PATH_BYTES_MAX: usize = 4096;
/// Longest name in a directory, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Links that one path may lead through.
const LINKS_MAX: usize = 40;

/// A directory that a guest has, where its paths begin. They do not lead above it, unless it is the
/// container's root, above which there is nothing.
#[derive(Clone)]
pub(crate) struct BaseDirectory {
    pub(super) directory: Directory,
    pub(super) is_root: bool,
    /// Who asks; none may do everything.
    pub(super) who: Option<Arc<Credentials>>,
}

impl BaseDirectory {
    /// The root of a container's files, for the runtime itself: no permission is checked.
    pub(super) fn root(directory: Directory) -> Self {
        Self { directory, is_root: true, who: None }
    }
}

/// Where a path leads.
pub(super) struct ResolvedPath {
    /// The directory and the name that it ends with. None where it ends with a dot, or two.
    pub(super) place: Option<(Directory, String)>,
    pub(super) node: Option<FileNode>,
    pub(super) who: Option<Arc<Credentials>>,
}

impl ResolvedPath {
    pub(super) fn node(self) -> Result<FileNode> {
        self.node.ok_or(ErrorCode::NoEntry)
    }

    /// The place to change, which a guest must be allowed to.
    pub(super) fn into_writable_entry(self) -> Result<(Directory, String)> {
        let (directory, name) = self.place.ok_or(ErrorCode::Busy)?;
        if !directory.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        if let Some(who) = &self.who {
            who.check(directory.permissions(who)?, WRITE | SEARCH)?;
        }
        Ok((directory, name))
    }

    /// The same, to take away what is there.
    pub(super) fn place_to_clear(self) -> Result<(Directory, String)> {
        if let (Some(who), Some((directory, _)), Some(node)) = (&self.who, &self.place, &self.node) {
            who.check_sticky(directory.permissions(who)?, node.permissions(who)?)?;
        }
        self.into_writable_entry()
    }
}

/// Follows `path`; also through a link at its end if `follow`. A last name that leads to nothing is no
/// error: something may be made there.
pub(super) fn find(base: &BaseDirectory, path: &str, follow: bool) -> Result<ResolvedPath> {
    if path.is_empty() {
        return Err(ErrorCode::NoEntry);
    }
    if path.starts_with('/') {
        return Err(ErrorCode::NotPermitted);
    }
    check_path(path)?;
    // The directories from the base to where the walk is, and the names that are left, the next last.
    let mut way = vec![base.directory.clone()];
    let mut rest: Vec<Cow<'_, str>> = path.rsplit('/').map(Cow::Borrowed).collect();
    let mut links = 0;
    while let Some(name) = rest.pop() {
        let here = &way[way.len() - 1];
        match &*name {
            "" | "." => continue,
            ".." if way.len() > 1 => {
                way.pop();
                continue;
            }
            ".." if base.is_root => continue,
            ".." => return Err(ErrorCode::NotPermitted),
            name if name.len() > NAME_BYTES_MAX => return Err(ErrorCode::NameTooLong),
            _ => {}
        }
        if let Some(who) = &base.who {
            who.check(here.permissions(who)?, SEARCH)?;
        }
        let node = here.look_up(&name)?;
        let is_last = rest.is_empty();
        match node {
            Some(FileNode::Link(link)) if follow || !is_last => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(ErrorCode::Loop);
                }
                check_path(&link.target)?;
                if link.target.starts_with('/') {
                    if !base.is_root {
                        return Err(ErrorCode::NotPermitted);
                    }
                    way.truncate(1);
                }
                rest.extend(link.target.rsplit('/').map(|name| Cow::Owned(name.to_owned())));
            }
            node if is_last => {
                let place = Some((here.clone(), name.into_owned()));
                return Ok(ResolvedPath { place, node, who: base.who.clone() });
            }
            Some(FileNode::Directory(directory)) => way.push(directory),
            Some(_) => return Err(ErrorCode::NotDirectory),
            None => return Err(ErrorCode::NoEntry),
        }
    }
    Ok(ResolvedPath { place: None, node: way.pop().map(FileNode::Directory), who: base.who.clone() })
}

/// The directory at an absolute path, made where it is not there.
pub(super) fn make_directories(root: &Directory, path: &str) -> Result<Directory> {
    let base = BaseDirectory::root(root.clone());
    let path = path.trim_matches('/');
    let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
    let mut directory = root.clone();
    for end in ends.filter(|end| *end > 0) {
        let mut found = find(&base, &path[..end], true)?;
        if let (None, Some((parent, name))) = (&found.node, &found.place) {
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

/// Checks what a link may say, too.
pub(super) fn check_path(path: &str) -> Result<()> {
    match path {
        path if path.len() > PATH_BYTES_MAX => Err(ErrorCode::NameTooLong),
        path if path.contains('\0') => Err(ErrorCode::Invalid),
        _ => Ok(()),
    }
}
