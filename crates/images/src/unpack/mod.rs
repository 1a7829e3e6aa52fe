//! Layers of files, unpacked into one directory that containers share.
//!
//! A layer is untrusted: it may name files outside, link there, or be a gigabyte of zeros in a few
//! kilobytes. So the layers are first laid on each other as a value ([`tree`]), their contents in
//! numbered files aside, and only the result is written, link by link, into an empty directory.
//! Owners, times, devices and sockets are left out: to a guest its image belongs to root.

mod compression;
mod entries;
mod tree;

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use tar::EntryType;

use crate::digest::Hasher;
use crate::{Digest, DiskError};

pub(crate) use compression::decompress;
pub(crate) use entries::for_each_member;
pub(crate) use tree::PathError;
use tree::{Tree, TreeEntry};

/// Largest module that the store takes, in bytes: compiling takes tens of times as much
/// memory. A larger one is refused.
pub const MODULE_BYTES_MAX: usize = 128 << 20;
/// What begins the name of a file that takes away another of a lower layer.
const WHITEOUT: &[u8] = b".wh.";
/// What takes away everything that lower layers have in its directory.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// How every module and component begins.
const WASM_MAGIC: &[u8] = b"\0asm";
/// Characters of a foreign text that an error repeats.
const QUOTE_CHARS_MAX: usize = 200;
/// What this process, to which an image's files belong on the disk, must be able to do with a file of any mode, and with a
/// directory. Others do not get as far: the store's directory is closed to them.
const OWNER_FILE_BITS: u32 = 0o400;
const OWNER_DIRECTORY_BITS: u32 = 0o700;
/// Bytes that are copied at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// How much an image may unpack to; more is an error.
#[derive(Debug, Clone, Copy)]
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
    /// It names a file where none can be.
    #[error("a layer holds {name:?}: {problem}")]
    Name {
        /// The file, as the layer names it.
        name: String,
        /// What is wrong with that.
        problem: String,
    },
    /// It is larger than an image may be.
    #[error("its files are more than {max} {unit}")]
    TooLarge {
        /// How many it may have.
        max: u64,
        /// Of what.
        unit: &'static str,
    },
    /// A layer is not the archive that it should be.
    #[error("a layer is damaged: {0}")]
    Archive(String),
    /// The disk refuses.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl UnpackError {
    /// An error that came while reading a layer: its own, or that of the [`Meter`].
    fn from_read_error(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Exceeded>()) {
            Some(Exceeded(max)) => Self::TooLarge { max: *max, unit: "bytes" },
            // It may quote the archive, which may be anything: terminals get no control characters.
            None => Self::Archive(printable(&error.to_string())),
        }
    }
}

/// The beginning of a text, with a question mark for each character that cannot be read.
fn printable(text: &str) -> String {
    let is_readable = |c: &char| !c.is_control() && *c != char::REPLACEMENT_CHARACTER;
    text.chars().map(|c| if is_readable(&c) { c } else { '?' }).take(QUOTE_CHARS_MAX).collect()
}

/// A module among an image's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FoundModule {
    /// Its absolute path in the image. A link to a module counts too.
    pub(crate) path: String,
    pub(crate) digest: Digest,
    /// Where its bytes are until the unpacker is dropped.
    pub(crate) content: PathBuf,
}

/// Lays layers on each other.
pub(crate) struct Unpacker {
    /// A directory of its own, where contents lie until the end.
    scratch: PathBuf,
    tree: Tree,
    /// Of every content, the digest if it is a module.
    contents: Vec<Option<Digest>>,
    limits: Limits,
    bytes: u64,
    members: usize,
}

impl Unpacker {
    /// `scratch` must not exist.
    pub(crate) fn new(scratch: PathBuf, limits: Limits) -> Result<Self, UnpackError> {
        make_dir(&scratch)?;
        Ok(Self { scratch, tree: Tree::default(), contents: Vec::new(), limits, bytes: 0, members: 0 })
    }

    /// Lays a layer on those before it; the digest of its tar file.
    pub(crate) fn apply_layer(&mut self, source: impl Read) -> Result<Digest, UnpackError> {
        self.tree.next_layer();
        let tar = decompress(source).map_err(UnpackError::from_read_error)?;
        let max = self.limits.bytes;
        let mut meter = Meter { source: tar, hasher: Hasher::default(), read: self.bytes, max };
        entries::for_each_member(&mut meter, |member, content| self.apply_member(&member, content))?;
        // What stands behind the last member belongs to the digest.
        io::copy(&mut meter, &mut io::sink()).map_err(UnpackError::from_read_error)?;
        self.bytes = meter.read;
        Ok(meter.hasher.finish())
    }

    fn apply_member(&mut self, member: &entries::Member, content: &mut dyn Read) -> Result<(), UnpackError> {
        self.members += 1;
        if self.members > self.limits.members {
            return Err(UnpackError::TooLarge { max: self.limits.members as u64, unit: "files" });
        }
        let name = member.name.as_slice();
        let name = name.strip_suffix(b"/").unwrap_or(name);
        let (parent, last) = match name.iter().rposition(|b| *b == b'/') {
            Some(at) => (&name[..at], &name[at + 1..]),
            None => (&b""[..], name),
        };
        let done = if last == OPAQUE {
            self.tree.white_out_opaque(parent)
        } else if let Some(hidden) = last.strip_prefix(WHITEOUT) {
            // Two of these begin the notes of an old union file system.
            if hidden.starts_with(WHITEOUT) {
                return Ok(());
            }
            if matches!(hidden, b"" | b"." | b"..") {
                Err(PathError::EscapesRoot)
            } else {
                self.tree.white_out(&[parent, hidden].join(&b'/'))
            }
        } else {
            // Before 1988 a slash was all that told directories.
            let is_directory = member.kind == EntryType::Directory || member.name.ends_with(b"/");
            match member.kind {
                _ if is_directory => self.tree.put(name, TreeEntry::Directory(member.mode)),
                EntryType::Symlink => self.tree.put(name, TreeEntry::Link(member.link.clone())),
                EntryType::Link => self.tree.hard_link(name, &member.link),
                EntryType::Regular | EntryType::Continuous => {
                    let content = self.stage_content(content, member.mode)?;
                    self.tree.put(name, TreeEntry::File(content))
                }
                // Devices and pipes: a guest has no use for them.
                EntryType::Char | EntryType::Block | EntryType::Fifo => Ok(()),
                other => {
                    let message =
                        format!("it holds a file of the unknown type {:?}", other.as_byte() as char);
                    return Err(UnpackError::Archive(message));
                }
            }
        };
        done.map_err(|problem| UnpackError::Name {
            name: String::from_utf8_lossy(&member.name).chars().take(200).collect(),
            problem: problem.to_string(),
        })
    }

    /// Writes a file's content aside; its number.
    fn stage_content(&mut self, content: &mut dyn Read, mode: u32) -> Result<usize, UnpackError> {
        let index = self.contents.len();
        let path = self.content_path(index);
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(DiskError::new("write", &path))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let (mut hasher, mut size) = (None, 0);
        loop {
            let length = read_full(content, &mut chunk).map_err(UnpackError::from_read_error)?;
            if size == 0 && chunk[..length].starts_with(WASM_MAGIC) {
                hasher = Some(Hasher::default());
            }
            if length == 0 {
                break;
            }
            if let Some(hasher) = &mut hasher {
                hasher.update(&chunk[..length]);
            }
            file.write_all(&chunk[..length]).map_err(DiskError::new("write", &path))?;
            size += length;
        }
        file.set_permissions(Permissions::from_mode(mode | OWNER_FILE_BITS))
            .map_err(DiskError::new("write", &path))?;
        // One that is too large to run is a file like others.
        self.contents.push(hasher.filter(|_| size <= MODULE_BYTES_MAX).map(Hasher::finish));
        Ok(index)
    }

    /// Writes everything into `root`, which must not exist; the modules among it. The contents are
    /// removed when the unpacker is dropped, the files in `root` stay.
    pub(crate) fn write(&self, root: &Path) -> Result<Vec<FoundModule>, UnpackError> {
        make_dir(root)?;
        let mut found = Vec::new();
        for (path, node) in self.tree.iter() {
            let target = root.join(OsStr::from_bytes(path));
            let written = match node {
                // Not by its maker, who would take the umask away.
                TreeEntry::Directory(mode) => fs::create_dir(&target).and_then(|()| {
                    fs::set_permissions(&target, Permissions::from_mode(mode | OWNER_DIRECTORY_BITS))
                }),
                TreeEntry::File(index) => link_or_copy(&self.content_path(*index), &target),
                TreeEntry::Link(to) => symlink(OsStr::from_bytes(&tree::confine_target(path, to)), &target),
            };
            written.map_err(DiskError::new("write", &target))?;
            let resolved =
                if matches!(node, TreeEntry::Link(_)) { self.tree.follow(path) } else { Some(node) };
            if let Some(TreeEntry::File(index)) = resolved
                && let (Some(digest), Ok(path)) = (self.contents[*index], std::str::from_utf8(path))
            {
                let content = self.content_path(*index);
                found.push(FoundModule { path: format!("/{path}"), digest, content });
            }
        }
        Ok(found)
    }

    fn content_path(&self, index: usize) -> PathBuf {
        self.scratch.join(index.to_string())
    }
}

impl Drop for Unpacker {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.scratch) {
            tracing::debug!(path = %self.scratch.display(), %error, "left behind");
        }
    }
}

/// Another name of a file, or a copy where the file system has no such names.
pub(crate) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
            Err(error)
        }
        Err(_) => fs::copy(from, to).map(drop),
        Ok(()) => Ok(()),
    }
}

fn make_dir(path: &Path) -> Result<(), DiskError> {
    DirBuilder::new().mode(0o700).create(path).map_err(DiskError::new("create directory", path))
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

/// Counts and hashes what passes, and fails beyond a bound.
struct Meter<R> {
    source: R,
    hasher: Hasher,
    read: u64,
    max: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("more than {0} bytes")]
struct Exceeded(u64);

impl<R: Read> Read for Meter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        self.read += length as u64;
        if self.read > self.max { Err(io::Error::other(Exceeded(self.max))) } else { Ok(length) }
    }
}

/// Writes what is read into a new file; its digest.
pub(crate) fn write_hashed(content: &mut dyn Read, path: &Path) -> Result<Digest, UnpackError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.map_err(DiskError::new("write", path))?;
    let (mut hasher, mut chunk) = (Hasher::default(), vec![0; CHUNK_BYTES]);
    loop {
        match read_full(content, &mut chunk).map_err(UnpackError::from_read_error)? {
            0 => return Ok(hasher.finish()),
            length => {
                hasher.update(&chunk[..length]);
                file.write_all(&chunk[..length]).map_err(DiskError::new("write", path))?;
            }
        }
    }
}

/// Reads a layer from a file.
pub(crate) fn open(path: &Path) -> Result<File, DiskError> {
    File::open(path).map_err(DiskError::new("read", path))
}

#[cfg(test)]
mod tests;
