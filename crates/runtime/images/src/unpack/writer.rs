//! Writes the files that a job has unpacked, and charges them to a namespace.
//!
//! The job is not trusted. Entries are created only in directories that this module has created, links are confined
//! again, and the digests of modules are computed here. The work is linear in what is written.
//!
//! A file that is unchanged since an earlier image is linked instead, so that a release writes only what has changed.
//! Contents are compared byte by byte, so a corrupt file is never shared.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink,
};
use std::path::{Component, Path, PathBuf};

use coracle_confinement::job::Running;

use super::entries::MODE_BITS;
use super::tree::{ENTRIES_MAX, TreeEntry, confine_symlink_target};
use super::{ModuleDetector, Step};
use crate::store::DiskAccount;
use crate::{Digest, DiskError, Module, PullError, Usage};

/// Owner bits always set on files and directories, so that this process can use them whatever their mode.
/// Other users cannot enter the store's directory at all.
const OWNER_FILE_BITS: u32 = 0o400;
const OWNER_DIRECTORY_BITS: u32 = 0o700;
/// Maximum size of a step, in bytes. An image whose list of modules is larger is rejected.
const STEP_BYTES_MAX: usize = 1 << 20;
/// Maximum steps of a job, which bounds this module's memory. A correct job reaches its own limits first.
const STEPS_MAX: usize = 2 * ENTRIES_MAX;

/// What a job has unpacked.
#[derive(Debug)]
pub(crate) struct Unpacked {
    /// The modules that the job has reported.
    pub(crate) modules: Vec<Module>,
    /// The contents that are modules.
    pub(crate) module_files: HashMap<Digest, PathBuf>,
    /// The directory of the image's files, if it has any.
    pub(crate) root: Option<PathBuf>,
}

struct Writer<'a> {
    job: &'a mut Running,
    account: &'a DiskAccount,
    previous: Option<&'a Path>,
    /// Has a file for each content, named by its index.
    contents: PathBuf,
    content_count: usize,
    module_files: HashMap<Digest, PathBuf>,
    root: PathBuf,
    /// The hashes of the paths of the directories that were created.
    directories: HashSet<Digest>,
}

/// Writes the steps of `job` into the existing directory `scratch`. `previous` is the root of an earlier image, whose
/// symbolic links stay inside. Blocking.
pub(crate) fn receive(
    job: &mut Running,
    account: &DiskAccount,
    scratch: &Path,
    previous: Option<&Path>,
) -> Result<Unpacked, PullError> {
    let contents = scratch.join("contents");
    create_private_dir(&contents)?;
    job.share_numbered_files(&contents);
    let mut writer = Writer {
        job,
        account,
        previous,
        contents,
        content_count: 0,
        module_files: HashMap::new(),
        root: scratch.join("root"),
        directories: HashSet::new(),
    };

    for _ in 0..STEPS_MAX {
        match writer.job.receive(STEP_BYTES_MAX)? {
            Step::Content { name, mode } => writer.add_content(&name, mode)?,
            Step::Restart => writer.restart()?,
            Step::Root => writer.create_root()?,
            Step::Entry { path, entry } => writer.add_entry(&path, &entry)?,
            Step::Done(modules) => {
                let root = (!writer.directories.is_empty()).then_some(writer.root);
                return Ok(Unpacked { modules, module_files: writer.module_files, root });
            }
        }
    }
    Err(writer.job.violation().into())
}

impl Writer<'_> {
    fn add_content(&mut self, name: &[u8], mode: u32) -> Result<(), PullError> {
        let mode = (mode & MODE_BITS) | OWNER_FILE_BITS;
        let path = self.contents.join(self.content_count.to_string());
        self.content_count += 1;

        // Nothing is written for as long as the content equals that of the earlier file.
        let mut earlier = self.open_previous(name, mode);
        let mut module = ModuleDetector::default();
        let mut equal_bytes = 0;
        let mut next = self.job.receive_chunk()?;
        while let (Some(chunk), Some((_, file))) = (&next, &mut earlier)
            && continues_with(file, chunk)
        {
            module.update(chunk);
            equal_bytes += chunk.len() as u64;
            next = self.job.receive_chunk()?;
        }

        match earlier {
            Some((original, file)) if next.is_none() && has_size(&file, equal_bytes) => {
                self.link(&original, &path)?;
            }
            earlier => {
                let mut file =
                    self.create_content(&path, earlier.map(|(original, _)| original), equal_bytes)?;
                while let Some(chunk) = next {
                    module.update(&chunk);
                    self.account.charge(Usage::of_bytes(chunk.len() as u64))?;
                    file.write_all(&chunk).map_err(DiskError::new("write", &path))?;
                    next = self.job.receive_chunk()?;
                }
                file.set_permissions(Permissions::from_mode(mode)).map_err(DiskError::new("write", &path))?;
            }
        }

        self.module_files.extend(module.finish().map(|digest| (digest, path)));
        Ok(())
    }

    /// Opens the earlier image's file with the same name and mode.
    fn open_previous(&self, name: &[u8], mode: u32) -> Option<(PathBuf, File)> {
        let name = Path::new(OsStr::from_bytes(name));
        if !name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return None;
        }
        let path = self.previous?.join(name);
        let found = path.symlink_metadata().ok()?;
        if !found.is_file() || found.mode() & MODE_BITS != mode {
            return None;
        }
        File::open(&path).ok().map(|file| (path, file))
    }

    /// Creates a content that starts with the first `bytes` of `original`.
    fn create_content(&self, path: &Path, original: Option<PathBuf>, bytes: u64) -> Result<File, PullError> {
        self.account.charge(Usage::of_file(bytes))?;
        let create = || {
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            if let Some(original) = original {
                io::copy(&mut File::open(original)?.take(bytes), &mut file)?;
            }
            Ok(file)
        };
        Ok(create().map_err(DiskError::new("write", path))?)
    }

    fn restart(&mut self) -> Result<(), DiskError> {
        self.content_count = 0;
        self.module_files.clear();
        fs::remove_dir_all(&self.contents).map_err(DiskError::new("remove", &self.contents))?;
        create_private_dir(&self.contents)
    }

    fn create_root(&mut self) -> Result<(), DiskError> {
        self.directories.insert(Digest::of(b""));
        create_private_dir(&self.root)
    }

    fn add_entry(&mut self, path: &[u8], entry: &TreeEntry) -> Result<(), PullError> {
        let (parent, name) = match path.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => (&path[..slash], &path[slash + 1..]),
            None => (&b""[..], path),
        };
        let is_valid_name = !path.starts_with(b"/") && !matches!(name, b"" | b"." | b"..");
        if !is_valid_name || !self.directories.contains(&Digest::of(parent)) {
            return Err(self.job.violation().into());
        }

        let target = self.root.join(OsStr::from_bytes(path));
        let created = match entry {
            TreeEntry::File(index) => return self.link(&self.contents.join(index.to_string()), &target),
            TreeEntry::Directory(mode) => {
                self.account.charge(Usage::of_file(0))?;
                self.directories.insert(Digest::of(path));
                // Set the mode separately: `mkdir` would apply the umask.
                let permissions = Permissions::from_mode((mode & MODE_BITS) | OWNER_DIRECTORY_BITS);
                fs::create_dir(&target).and_then(|()| fs::set_permissions(&target, permissions))
            }
            TreeEntry::Link(to) => {
                self.account.charge(Usage::of_file(0))?;
                symlink(OsStr::from_bytes(&confine_symlink_target(path, to)), &target)
            }
        };
        Ok(created.map_err(DiskError::new("write", &target))?)
    }

    /// Hard-links a file, falling back to a copy. Neither replaces or follows an existing entry.
    fn link(&self, from: &Path, to: &Path) -> Result<(), PullError> {
        self.account.charge(Usage::of_file(0))?;
        let linked = match fs::hard_link(from, to) {
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
                let original = from.metadata().map_err(DiskError::new("read", from))?;
                let copy = self.create_content(to, Some(from.to_owned()), original.len())?;
                copy.set_permissions(original.permissions())
            }
            linked => linked,
        };
        Ok(linked.map_err(DiskError::new("write", to))?)
    }
}

/// Whether the next bytes of `file` are `chunk`. A file that cannot be read differs.
fn continues_with(file: &mut File, chunk: &[u8]) -> bool {
    let mut old = vec![0; chunk.len()];
    file.read_exact(&mut old).is_ok() && old == chunk
}

fn has_size(file: &File, bytes: u64) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.len() == bytes)
}

fn create_private_dir(path: &Path) -> Result<(), DiskError> {
    DirBuilder::new().mode(0o700).create(path).map_err(DiskError::new("create directory", path))
}
