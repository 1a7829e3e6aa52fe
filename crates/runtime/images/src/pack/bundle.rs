//! An application's code and files in memory, and the tar archive in which the applications API receives them.
//!
//! Archives are untrusted. They are never extracted to disk, and only the names and contents of regular files are used.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use tar::EntryType;

use super::{PackError, sensitive};
use crate::pull::assemble::IMAGE_BYTES_MAX;
use crate::unpack::{self, printable};
use crate::{DiskError, UnpackError};

/// The name of the module.
pub(super) const MODULE: &str = "app.wasm";
/// The directory of the entries that describe a bundle, which do not become files of the image.
pub(super) const METADATA_DIR: &str = ".coracle/";
/// Marks an archive whose hidden files were included on purpose.
const HIDDEN_MARKER: &str = ".coracle/keep-hidden";
/// Maximum entries of an archive. More are rejected.
pub(super) const ENTRIES_MAX: usize = 50_000;
/// Maximum bytes of all paths together, to bound memory. More are rejected.
pub(super) const NAMES_BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of a path, bytes of a file name, and depth, which every node can unpack. More are rejected.
const PATH_BYTES_MAX: usize = 768;
const NAME_BYTES_MAX: usize = 255;
const DEPTH_MAX: usize = 64;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// The ends of the file names that identify a directory as source code.
const SOURCE_FILES: &str = "Cargo.toml go.mod package.json deno.json pyproject.toml requirements.txt spin.toml Gemfile \
                            pom.xml build.gradle .csproj .go .php .py .rb .rs";

/// The files of an application, by normalized relative path.
#[derive(Debug, Default)]
pub struct Bundle {
    pub(super) files: BTreeMap<String, Bytes>,
    /// What to tell the user about files that were left out.
    pub warnings: Vec<String>,
    /// The settings of a module's image. Archives do not include them.
    pub settings: ImageSettings,
    /// The sizes of all contents and names that were inserted.
    bytes: u64,
    name_bytes: usize,
}

/// What a Dockerfile can set. Empty values are the defaults.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ImageSettings {
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// The user, and optionally the group, as names or numbers.
    pub user: Option<String>,
    /// The working directory.
    pub working_dir: Option<String>,
    /// A directory that every user can write to.
    pub writable_dir: Option<String>,
    /// The labels, such as [`PROGRAMS_LABEL`](crate::PROGRAMS_LABEL).
    pub labels: BTreeMap<String, String>,
}

impl Bundle {
    /// The file that marks a directory or archive as a static site, whatever else it contains.
    pub const SITE_MARKER: &str = ".coracle/static";

    /// Starts the bundle of a module.
    ///
    /// # Errors
    /// If the module is too large.
    pub fn of_module(module: Bytes) -> Result<Self, PackError> {
        let mut bundle = Self::default();
        bundle.insert(MODULE, module)?;
        Ok(bundle)
    }

    /// Whether the bundle has other files than a module.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.files.keys().any(|name| name != MODULE)
    }

    /// Starts the bundle of a static site.
    #[must_use]
    pub fn of_site() -> Self {
        Self { files: [(Self::SITE_MARKER.to_owned(), Bytes::new())].into(), ..Self::default() }
    }

    /// Whether a directory with these entries has an index page and no source code.
    #[must_use]
    pub fn is_site(names: &[String]) -> bool {
        let is_source = |name: &String| SOURCE_FILES.split(' ').any(|end| name.ends_with(end));
        names.iter().any(|name| name == "index.html") && !names.iter().any(is_source)
    }

    /// Whether `body` starts like a tar or gzip file.
    #[must_use]
    pub fn is_archive(body: &[u8]) -> bool {
        let is_tar = body.get(257..).is_some_and(|magic| magic.starts_with(b"ustar"));
        body.starts_with(GZIP_MAGIC) || (is_tar && !body.starts_with(b"\0asm"))
    }

    /// Whether there is a file with this normalized relative path.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.files.contains_key(name)
    }

    /// Reads files from disk, except for the names that the bundle already has.
    ///
    /// # Errors
    /// If a file cannot be read, or a limit is exceeded.
    pub fn add_files(&mut self, files: BTreeMap<String, PathBuf>) -> Result<(), PackError> {
        for (name, path) in files {
            if !self.files.contains_key(&name) {
                self.insert(&name, self.read_file(&path)?)?;
            }
        }
        Ok(())
    }

    /// Returns the body for the applications API: the module if there is nothing else, or a tar archive.
    ///
    /// # Errors
    /// If tar cannot represent a name.
    pub fn into_body(mut self) -> Result<Vec<u8>, PackError> {
        if self.files.len() == 1
            && let Some(module) = self.files.remove(MODULE)
        {
            return Ok(module.into());
        }
        self.into_archive(false)
    }

    /// Returns a tar archive for the applications API. It lists its sensitive files, so the caller must have passed them to
    /// [`check_files`](super::check_files).
    ///
    /// # Errors
    /// If tar cannot represent a name.
    pub fn into_archive(mut self, is_compressed: bool) -> Result<Vec<u8>, PackError> {
        self.insert(HIDDEN_MARKER, Bytes::new())?;
        let listed = sensitive::list(&self.files);
        if !listed.is_empty() {
            self.insert(sensitive::LIST, listed.into())?;
        }
        let tar = to_tar(self.files)?;
        if is_compressed { gzip(&tar) } else { Ok(tar) }
    }

    /// Reads files from disk into a layer that can be embedded in a module.
    ///
    /// # Errors
    /// As [`Self::add_files`].
    pub fn layer(files: BTreeMap<String, PathBuf>) -> Result<Vec<u8>, PackError> {
        let mut bundle = Self::default();
        bundle.add_files(files)?;
        gzip(&to_tar(bundle.files)?)
    }

    /// Reads an archive of up to `bytes_max` bytes after decompression.
    pub(crate) fn from_archive(body: &[u8], bytes_max: u64) -> Result<Self, PackError> {
        let tar: Box<dyn Read + '_> =
            if body.starts_with(GZIP_MAGIC) { Box::new(GzDecoder::new(body)) } else { Box::new(body) };
        let mut tar = tar.take(bytes_max.saturating_add(1));
        let mut bundle = Self::default();
        let result = for_each_file(&mut tar, |name, content| {
            let mut bytes = Vec::new();
            content.read_to_end(&mut bytes).map_err(corrupt)?;
            bundle.insert(name, bytes.into_boxed_slice().into())
        });
        if tar.limit() == 0 {
            return Err(PackError::TooLarge { what: "uncompressed size", max: bytes_max });
        }
        result?;
        let mut files = bundle.files;
        // `tar cf site.tar dist` puts everything in one directory.
        if let Some(dir) = only_directory(&files) {
            let strip =
                |(name, content): (String, Bytes)| Some((name.strip_prefix(&dir)?.to_owned(), content));
            files = files.into_iter().filter_map(strip).collect();
        }
        if !files.contains_key(HIDDEN_MARKER) {
            files.retain(|name, _| {
                name == Self::SITE_MARKER || name == sensitive::LIST || !name.split('/').any(is_hidden)
            });
        }
        sensitive::check_archive(&files)?;
        bundle.files = files;
        match bundle.files.keys().find(|name| bundle.below(name).next().is_some()) {
            Some(name) => Err(invalid_path(name, "both a file and a directory")),
            None => Ok(bundle),
        }
    }

    pub(super) fn insert(&mut self, name: &str, content: Bytes) -> Result<(), PackError> {
        let path = check_path(name)?;
        self.bytes += content.len() as u64;
        self.name_bytes += path.len();
        if self.bytes > IMAGE_BYTES_MAX {
            return Err(PackError::TooLarge { what: "size", max: IMAGE_BYTES_MAX });
        }
        if self.name_bytes > NAMES_BYTES_MAX {
            return Err(PackError::TooLarge { what: "list of files", max: NAMES_BYTES_MAX as u64 });
        }
        self.files.insert(path, content);
        if self.files.len() > ENTRIES_MAX { Err(PackError::TooMany(ENTRIES_MAX)) } else { Ok(()) }
    }

    /// Reads a file, or enough of it for [`Self::insert`] to reject it.
    pub(super) fn read_file(&self, path: &Path) -> Result<Bytes, PackError> {
        let mut content = Vec::new();
        let mut file = unpack::open(path)?.take(IMAGE_BYTES_MAX.saturating_sub(self.bytes) + 1);
        file.read_to_end(&mut content).map_err(DiskError::new("read", path))?;
        Ok(content.into())
    }

    /// The files below a directory, by their paths relative to it. The root is the empty string.
    pub(super) fn below<'a>(&'a self, dir: &str) -> impl Iterator<Item = (&'a str, &'a Bytes)> + use<'a> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let rest = self.files.range(prefix.clone()..);
        rest.map_while(move |(name, content)| Some((name.strip_prefix(prefix.as_str())?, content)))
    }
}

impl From<UnpackError> for PackError {
    fn from(error: UnpackError) -> Self {
        match error {
            UnpackError::Archive(problem) => Self::Archive(problem),
            other => Self::Archive(other.to_string()),
        }
    }
}

/// Calls `visit` with each file's name and content. Returns the number of entries, including directories.
pub(super) fn for_each_file(
    tar: &mut dyn Read,
    mut visit: impl FnMut(&str, &mut dyn Read) -> Result<(), PackError>,
) -> Result<usize, PackError> {
    let mut count = 0;
    unpack::for_each_member(&mut *tar, |member, content| {
        count += 1;
        if count > ENTRIES_MAX {
            return Err(PackError::TooMany(ENTRIES_MAX));
        }
        let lossy = String::from_utf8_lossy(&member.name);
        match (member.kind, std::str::from_utf8(&member.name)) {
            (EntryType::Directory, _) => Ok(()),
            (EntryType::Regular, Ok(name)) => visit(name, content),
            (EntryType::Regular, Err(_)) => Err(invalid_path(&lossy, "expected UTF-8")),
            _ => Err(invalid_path(&lossy, "links and special files are not supported")),
        }
    })?;
    // This verifies gzip's checksum. Of the two empty blocks that end an archive, one is still unread.
    if io::copy(tar, &mut io::sink()).map_err(corrupt)? == 0 {
        return Err(corrupt(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(count)
}

/// Returns the normalized path of a file, if every node can unpack it.
pub(super) fn check_path(name: &str) -> Result<String, PackError> {
    let path = normalize(name);
    // In a layer, `.wh.NAME` deletes a file.
    let is_invalid = |part: &str| part.is_empty() || part == ".." || part.starts_with(".wh.");
    if name.starts_with('/') || path.contains('\0') || path.split('/').any(is_invalid) {
        return Err(invalid_path(name, "expected a relative path inside the application"));
    }
    let exceeds = |(depth, part): (usize, &str)| depth >= DEPTH_MAX || part.len() > NAME_BYTES_MAX;
    if path.len() > PATH_BYTES_MAX || path.split('/').enumerate().any(exceeds) {
        return Err(invalid_path(name, "too long or too deeply nested"));
    }
    Ok(path)
}

/// Whether a file or directory of this name is left out by default.
pub(super) fn is_hidden(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

/// Removes `.` and redundant slashes, including a leading one.
pub(super) fn normalize(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

/// Creates an archive that depends only on the names and contents. A name that ends in a slash is a writable directory.
pub(super) fn to_tar(files: BTreeMap<String, Bytes>) -> Result<Vec<u8>, PackError> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        let is_directory = name.ends_with('/');
        header.set_entry_type(if is_directory { EntryType::Directory } else { EntryType::Regular });
        header.set_size(content.len() as u64);
        header.set_mode(if is_directory { 0o777 } else { 0o644 });
        tar.append_data(&mut header, name, &content[..]).map_err(corrupt)?;
    }
    tar.into_inner().map_err(corrupt)
}

pub(super) fn gzip(bytes: &[u8]) -> Result<Vec<u8>, PackError> {
    super::gzip::compress(bytes).map_err(corrupt)
}

/// The top-level directory that contains all files, with its slash. The tar of macOS adds `._NAME` next to it.
fn only_directory(files: &BTreeMap<String, Bytes>) -> Option<String> {
    let mut names = files.keys().filter(|name| !name.starts_with("._"));
    let dir = format!("{}/", names.next()?.split_once('/')?.0);
    names.all(|name| name.starts_with(&dir)).then_some(dir)
}

pub(super) fn invalid_path(path: &str, problem: &'static str) -> PackError {
    PackError::Path { path: printable(path), problem }
}

fn corrupt(error: io::Error) -> PackError {
    PackError::Archive(printable(&error.to_string()))
}
