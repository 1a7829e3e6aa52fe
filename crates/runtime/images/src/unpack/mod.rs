//! Unpacks tar layers into one directory that containers share.
//!
//! Layers are untrusted: they may contain path traversal, escaping links or decompression bombs. So a confined job
//! merges them in memory ([`tree`]), and sends [`Step`]s: first the numbered contents, and then the resulting tree. The
//! node checks those again, and [writes](writer) the files. Owners, times, devices and sockets are dropped; the runtime
//! assigns one owner to all of an image's files.

mod by_digest;
mod compression;
mod entries;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing;
mod tree;
mod writer;

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use coracle_confinement::job::Parent;
use coracle_util::durable;
use serde::{Deserialize, Serialize};
use tar::EntryType;

use crate::{Digest, DiskError, Hasher, Module, disk};

pub(crate) use by_digest::DigestUnpacker;
pub(crate) use compression::decompress;
pub(crate) use entries::for_each_member;
pub(crate) use tree::PathError;
use tree::{PATH_BYTES_MAX, Tree, TreeEntry};
pub(crate) use writer::{Unpacked, receive};

/// The name prefix of a whiteout, which deletes a file of a lower layer.
const WHITEOUT: &[u8] = b".wh.";
/// The opaque whiteout, which deletes all lower-layer entries of its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The magic of modules and components.
const WASM_MAGIC: &[u8] = b"\0asm";
/// Maximum characters of untrusted text quoted in an error.
const QUOTE_CHARS_MAX: usize = 200;
/// Bytes that are copied at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// How much an image may unpack to; more is an error.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// Bytes of all layers' tar files together.
    pub(crate) bytes: u64,
    /// Members of all layers together.
    pub(crate) members: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 4 << 30, members: 200_000 }
    }
}

/// An image could not be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// A member has an invalid path.
    #[error("invalid layer entry {name:?}: {problem}")]
    Name {
        /// The file, as the layer names it.
        name: String,
        /// The reason the entry is invalid.
        problem: String,
    },
    /// The image exceeds a size limit.
    #[error("the unpacked image exceeds the limit of {max} {unit}")]
    TooLarge {
        /// The limit.
        max: u64,
        /// The limit's unit.
        unit: &'static str,
    },
    /// A layer is not a valid archive.
    #[error("corrupt layer: {0}")]
    Archive(String),
    /// The node has stopped waiting for the job.
    #[error("failed to send unpacked files")]
    Send(#[source] io::Error),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl UnpackError {
    /// Converts an error from reading a layer, including the [`Meter`]'s size limit.
    fn from_read_error(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Exceeded>()) {
            Some(Exceeded(max)) => Self::TooLarge { max: *max, unit: "bytes" },
            // The message may quote the archive: keep control characters away from terminals.
            None => Self::Archive(printable(&error.to_string())),
        }
    }
}

/// Truncates `text` and replaces unprintable characters with `?`.
pub(crate) fn printable(text: &str) -> String {
    let is_readable = |c: &char| !c.is_control() && *c != char::REPLACEMENT_CHARACTER;
    text.chars().map(|c| if is_readable(&c) { c } else { '?' }).take(QUOTE_CHARS_MAX).collect()
}

/// A message from a job that unpacks an image.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// A content follows, which gets the next index. An earlier image may have it under `name`.
    Content { name: Vec<u8>, mode: u32 },
    /// Discards all contents.
    Restart,
    /// Creates the root directory.
    Root,
    /// Creates an entry in a directory that exists.
    Entry { path: Vec<u8>, entry: TreeEntry },
    /// The last step, with the image's modules.
    Done(Vec<Module>),
}

/// A module among an image's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FoundModule {
    /// Its absolute path in the image. A link to a module counts too.
    pub(crate) path: String,
    pub(crate) digest: Digest,
    /// The index of its content.
    pub(crate) content: usize,
}

/// Merges layers into one file tree, in a job.
pub(crate) struct Unpacker<'a> {
    parent: &'a Parent,
    tree: Tree,
    /// For each content that was sent, its digest if it is a module.
    contents: Vec<Option<Digest>>,
    limits: Limits,
    bytes: u64,
    members: usize,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(parent: &'a Parent, limits: Limits) -> Self {
        Self { parent, tree: Tree::default(), contents: Vec::new(), limits, bytes: 0, members: 0 }
    }

    /// Discards the layers that were applied.
    pub(crate) fn restart(&mut self) -> Result<(), UnpackError> {
        *self = Self::new(self.parent, self.limits);
        self.send(&Step::Restart)
    }

    /// Applies a layer on top of the previous ones. Returns the digest of its uncompressed tar.
    pub(crate) fn apply_layer(&mut self, source: impl Read) -> Result<Digest, UnpackError> {
        self.tree.next_layer();
        let tar = decompress(source).map_err(UnpackError::from_read_error)?;
        let max = self.limits.bytes;
        let mut meter = Meter { source: tar, hasher: Hasher::default(), read: self.bytes, max };
        entries::for_each_member(&mut meter, |member, content| self.apply_member(&member, content))?;
        // Trailing bytes after the last member are part of the digest.
        io::copy(&mut meter, &mut io::sink()).map_err(UnpackError::from_read_error)?;
        self.bytes = meter.read;
        Ok(meter.hasher.finish())
    }

    fn apply_member(&mut self, member: &entries::Member, content: &mut dyn Read) -> Result<(), UnpackError> {
        self.count_member()?;
        let name = member.name.as_slice();
        let name = name.strip_suffix(b"/").unwrap_or(name);
        let (parent, last) = match name.iter().rposition(|b| *b == b'/') {
            Some(at) => (&name[..at], &name[at + 1..]),
            None => (&b""[..], name),
        };
        let done = if last == OPAQUE {
            self.tree.white_out_opaque(parent)
        } else if let Some(hidden) = last.strip_prefix(WHITEOUT) {
            // A double prefix marks AUFS metadata.
            if hidden.starts_with(WHITEOUT) {
                return Ok(());
            }
            if matches!(hidden, b"" | b"." | b"..") {
                Err(PathError::EscapesRoot)
            } else {
                self.tree.white_out(&[parent, hidden].join(&b'/'))
            }
        } else {
            // Pre-POSIX tar marks directories only by a trailing slash.
            let is_directory = member.kind == EntryType::Directory || member.name.ends_with(b"/");
            match member.kind {
                _ if is_directory => self.tree.put(name, TreeEntry::Directory(member.mode)),
                EntryType::Symlink => self.tree.put(name, TreeEntry::Link(member.link.clone())),
                EntryType::Link => self.tree.hard_link(name, &member.link),
                EntryType::Regular | EntryType::Continuous => {
                    let content = self.stage_content(content, name, member.mode)?;
                    self.tree.put(name, TreeEntry::File(content))
                }
                // Devices and pipes: a guest has no use for them.
                EntryType::Char | EntryType::Block | EntryType::Fifo => Ok(()),
                other => {
                    let message = format!("unsupported tar entry type {:?}", other.as_byte() as char);
                    return Err(UnpackError::Archive(message));
                }
            }
        };
        done.map_err(|problem| UnpackError::Name {
            name: String::from_utf8_lossy(&member.name).chars().take(200).collect(),
            problem: problem.to_string(),
        })
    }

    fn count_member(&mut self) -> Result<(), UnpackError> {
        self.members += 1;
        if self.members > self.limits.members {
            return Err(UnpackError::TooLarge { max: self.limits.members as u64, unit: "files" });
        }
        Ok(())
    }

    /// Sends a file's content and returns its index. `name` may be empty.
    pub(crate) fn stage_content(
        &mut self,
        content: &mut dyn Read,
        name: &[u8],
        mode: u32,
    ) -> Result<usize, UnpackError> {
        // The tree rejects a longer name.
        self.send(&Step::Content { name: name[..name.len().min(PATH_BYTES_MAX)].to_vec(), mode })?;
        let mut module = ModuleDetector::default();
        let mut chunk = vec![0; CHUNK_BYTES];
        while let length @ 1.. = read_full(content, &mut chunk).map_err(UnpackError::from_read_error)? {
            module.update(&chunk[..length]);
            self.parent.send_data(&chunk[..length]).map_err(UnpackError::Send)?;
        }
        self.parent.end_content().map_err(UnpackError::Send)?;

        self.contents.push(module.finish());
        Ok(self.contents.len() - 1)
    }

    /// Sends the tree.
    pub(crate) fn send_tree(&self) -> Result<(), UnpackError> {
        self.send(&Step::Root)?;
        for (path, entry) in self.tree.iter() {
            let entry = match entry {
                TreeEntry::Link(target) => TreeEntry::Link(self.tree.symlink_target_on_disk(path, target)),
                other => other.clone(),
            };
            self.send(&Step::Entry { path: path.to_vec(), entry })?;
        }
        Ok(())
    }

    fn send(&self, step: &Step) -> Result<(), UnpackError> {
        self.parent.send(step).map_err(UnpackError::Send)
    }

    /// The modules in the tree.
    pub(crate) fn modules(&self) -> Vec<FoundModule> {
        let mut found = Vec::new();
        for (path, node) in self.tree.iter() {
            let resolved = if matches!(node, TreeEntry::Link(_)) {
                self.tree.resolve_symlinks(path)
            } else {
                Some(node)
            };
            if let Some(TreeEntry::File(index)) = resolved
                && let (Some(digest), Ok(path)) = (self.contents[*index], std::str::from_utf8(path))
            {
                found.push(FoundModule { path: format!("/{path}"), digest, content: *index });
            }
        }
        found
    }
}

/// Computes the digest of a content if it is a module.
#[derive(Default)]
struct ModuleDetector {
    hasher: Option<Hasher>,
    bytes: usize,
}

impl ModuleDetector {
    fn update(&mut self, chunk: &[u8]) {
        if self.bytes == 0 && chunk.starts_with(WASM_MAGIC) {
            self.hasher = Some(Hasher::default());
        }
        self.bytes += chunk.len();
        // A module too large to run is treated as an ordinary file.
        if self.bytes > crate::module_bytes_max() {
            self.hasher = None;
        }
        if let Some(hasher) = &mut self.hasher {
            hasher.update(chunk);
        }
    }

    fn finish(self) -> Option<Digest> {
        self.hasher.map(Hasher::finish)
    }
}

/// Reads until `buffer` is full or nothing is left.
fn read_full(source: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match source.read(&mut buffer[length..]) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

/// A reader that counts and hashes its data, and fails beyond `max` bytes.
pub(crate) struct Meter<R> {
    source: R,
    hasher: Hasher,
    read: u64,
    max: u64,
}

impl<R> Meter<R> {
    pub(crate) fn new(source: R, max: u64) -> Self {
        Self { source, hasher: Hasher::default(), read: 0, max }
    }

    /// The digest and the number of the bytes that were read.
    pub(crate) fn finish(self) -> (Digest, u64) {
        (self.hasher.finish(), self.read)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("size exceeds {0} bytes")]
struct Exceeded(u64);

impl<R: Read> Read for Meter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        self.read += length as u64;
        if self.read > self.max { Err(io::Error::other(Exceeded(self.max))) } else { Ok(length) }
    }
}

/// Writes `content` to a new file and returns its digest.
pub(crate) fn write_hashed(content: &mut dyn Read, path: &Path) -> Result<Digest, UnpackError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.map_err(DiskError::new("write", path))?;
    let mut hasher = Hasher::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match read_full(content, &mut chunk).map_err(UnpackError::from_read_error)? {
            0 => return Ok(hasher.finish()),
            length => {
                hasher.update(&chunk[..length]);
                disk::check_reserve(durable::parent(path), length as u64)?;
                file.write_all(&chunk[..length]).map_err(DiskError::new("write", path))?;
            }
        }
    }
}

/// Opens a layer or archive file.
pub(crate) fn open(path: &Path) -> Result<File, DiskError> {
    File::open(path).map_err(DiskError::new("read", path))
}

#[cfg(test)]
mod tests;
