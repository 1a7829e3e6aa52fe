//! Simulated power loss for tests, without root. Release builds contain it too, so that the power-cut sweep
//! can test the published binary.
//!
//! A process that runs with [`SimulatedDisk::environment`] does not sync. Instead it copies what each sync
//! covers into a journal directory, under the inode number: a file's content, or a directory's entries. After
//! the process is killed, [`SimulatedDisk::cut_power`] rebuilds the data directory from those copies. As in
//! POSIX, syncing a file does not persist its name, and syncing a directory does not persist its files.
//!
//! Every recorded inode is held open, so that its number is not reused.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use parking_lot::Mutex;

use super::Scope;

/// The data directory whose syncs are simulated.
const ROOT_VARIABLE: &str = "CORACLE_SIMULATED_DISK";
/// The number of syncs after which the process kills itself.
const SYNCS_VARIABLE: &str = "CORACLE_SIMULATED_DISK_SYNCS";

/// The disk of this process, if it is simulated, and the number of syncs until the power is cut.
static DISK: LazyLock<Option<Mutex<(SimulatedDisk, u64)>>> = LazyLock::new(|| {
    let disk = SimulatedDisk::new(Path::new(&std::env::var_os(ROOT_VARIABLE)?));
    let syncs = std::env::var(SYNCS_VARIABLE).ok().and_then(|count| count.parse().ok());
    Some(Mutex::new((disk, syncs.unwrap_or(u64::MAX))))
});

/// A data directory, and the journal of what is durable in it.
#[derive(Debug)]
pub struct SimulatedDisk {
    root: PathBuf,
    journal: PathBuf,
    open_inodes: HashMap<u64, File>,
}

/// A directory entry. Sockets are left out.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Entry {
    File { inode: u64, mode: u32 },
    Directory { inode: u64, mode: u32 },
    Link(PathBuf),
}

type Entries = BTreeMap<OsString, Entry>;

impl SimulatedDisk {
    /// Starts a simulation in which everything that is now in `root`, a canonical path, is durable.
    ///
    /// # Errors
    /// If `root` cannot be read, or the journal next to it cannot be written.
    pub fn power_on(root: &Path) -> io::Result<Self> {
        let mut disk = Self::new(root);
        fs::create_dir(&disk.journal)?;
        disk.record_tree(&File::open(root)?)?;
        Ok(disk)
    }

    /// The environment for the process that uses the disk. It kills itself instead of performing more than
    /// `syncs_max` syncs.
    #[must_use]
    pub fn environment(&self, syncs_max: u64) -> [(&'static str, OsString); 2] {
        [(ROOT_VARIABLE, self.root.clone().into()), (SYNCS_VARIABLE, syncs_max.to_string().into())]
    }

    /// Discards unsynced changes, once the process has exited. `survives` is asked for each changed directory
    /// entry and file whether the change reached the disk anyway.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn cut_power(mut self, survives: &mut dyn FnMut() -> bool) -> io::Result<()> {
        let mut current = HashMap::new();
        self.index(&self.root.clone(), &mut current)?;
        let rebuilt = self.journal.join("rebuilt");
        let mut recovery = Recovery { disk: &mut self, current, restored: HashMap::new(), survives };
        recovery.directory(recovery.disk.root.metadata()?.ino(), &rebuilt, 0o700)?;
        fs::remove_dir_all(&self.root)?;
        fs::rename(rebuilt, &self.root)?;
        fs::remove_dir_all(&self.journal)
    }

    fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), journal: root.with_extension("journal"), open_inodes: HashMap::new() }
    }

    fn record_tree(&mut self, file: &File) -> io::Result<()> {
        for entry in self.record_one(file)?.into_values() {
            if let Entry::File { inode, .. } | Entry::Directory { inode, .. } = entry {
                self.record_tree(&self.open_inodes[&inode].try_clone()?)?;
            }
        }
        Ok(())
    }

    /// Records a file or a directory, and returns the entries of the latter.
    fn record_one(&mut self, file: &File) -> io::Result<Entries> {
        let metadata = file.metadata()?;
        let path = super::path_of(file)?;
        let read = match metadata.is_dir() {
            true => self.list(&path).map(|entries| (encode(&entries), entries)),
            false => self.read(&path, metadata.ino()).map(|content| (content, Entries::new())),
        };
        let (content, entries) = match read {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Entries::new()),
            read => read?,
        };
        let staged = self.journal.join("staged");
        fs::write(&staged, content)?;
        // Renaming over a file would make ext4 write it out.
        let copy = self.journal.join(metadata.ino().to_string());
        if copy.exists() {
            rustix::fs::renameat_with(
                rustix::fs::CWD,
                &staged,
                rustix::fs::CWD,
                &copy,
                rustix::fs::RenameFlags::EXCHANGE,
            )?;
            fs::remove_file(staged)?;
        } else {
            fs::rename(staged, copy)?;
        }
        Ok(entries)
    }

    /// Reads a file through a separate descriptor, since the caller's may be write-only.
    fn read(&mut self, path: &Path, inode: u64) -> io::Result<Vec<u8>> {
        if !self.open_inodes.contains_key(&inode) {
            self.hold_open(path)?;
        }
        let mut file = self.open_inodes.get(&inode).ok_or(ErrorKind::NotFound)?;
        let mut content = Vec::new();
        io::Seek::rewind(&mut file)?;
        io::Read::read_to_end(&mut file, &mut content)?;
        Ok(content)
    }

    fn hold_open(&mut self, path: &Path) -> io::Result<Entry> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let inode = metadata.ino();
        let mode = metadata.mode() & 0o7777;
        self.open_inodes.entry(inode).or_insert(file);
        Ok(if metadata.is_dir() { Entry::Directory { inode, mode } } else { Entry::File { inode, mode } })
    }

    fn list(&mut self, dir: &Path) -> io::Result<Entries> {
        let mut entries = Entries::new();
        for found in fs::read_dir(dir)? {
            let found = found?;
            let entry = match found.file_type()? {
                kind if kind.is_symlink() => fs::read_link(found.path()).map(Entry::Link),
                kind if kind.is_dir() || kind.is_file() => self.hold_open(&found.path()),
                _ => continue,
            };
            match entry {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                entry => drop(entries.insert(found.file_name(), entry?)),
            }
        }
        Ok(entries)
    }

    /// Collects the current path of every inode.
    fn index(&mut self, path: &Path, paths: &mut HashMap<u64, PathBuf>) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        paths.insert(metadata.ino(), path.to_owned());
        if metadata.is_dir() {
            self.list(path)?.keys().try_for_each(|name| self.index(&path.join(name), paths))?;
        }
        Ok(())
    }

    fn synced(&self, inode: u64) -> io::Result<Vec<u8>> {
        match fs::read(self.journal.join(inode.to_string())) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            read => read,
        }
    }
}

/// Records a sync in the journal. Returns `None` if the file is not on a simulated disk.
pub(super) fn record(file: &File, scope: Scope) -> Option<io::Result<()>> {
    let (disk, syncs_left) = &mut *DISK.as_ref()?.lock();
    super::path_of(file).ok().filter(|path| path.starts_with(&disk.root))?;
    match syncs_left.checked_sub(1) {
        Some(left) => *syncs_left = left,
        None => drop(rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)),
    }
    Some(match scope {
        Scope::Data | Scope::File => disk.record_one(file).map(drop),
        Scope::FileSystem => File::open(&disk.root).and_then(|root| disk.record_tree(&root)),
    })
}

/// Rebuilds a data directory from synced and surviving changes.
struct Recovery<'a> {
    disk: &'a mut SimulatedDisk,
    current: HashMap<u64, PathBuf>,
    /// Files already rebuilt, for hard links.
    restored: HashMap<u64, PathBuf>,
    survives: &'a mut dyn FnMut() -> bool,
}

impl Recovery<'_> {
    fn directory(&mut self, inode: u64, to: &Path, mode: u32) -> io::Result<()> {
        fs::create_dir(to)?;
        let mut entries = decode(&self.disk.synced(inode)?).ok_or(ErrorKind::InvalidData)?;
        if let Some(path) = self.current.get(&inode) {
            let current = self.disk.list(path)?;
            entries.retain(|name, _| current.contains_key(name) || !(self.survives)());
            for (name, entry) in current {
                if entries.get(&name) != Some(&entry) && (self.survives)() {
                    entries.insert(name, entry);
                }
            }
        }
        for (name, entry) in entries {
            match entry {
                Entry::File { inode, mode } => self.file(inode, &to.join(name), mode)?,
                Entry::Directory { inode, mode } => self.directory(inode, &to.join(name), mode)?,
                Entry::Link(target) => symlink(target, to.join(name))?,
            }
        }
        fs::set_permissions(to, Permissions::from_mode(mode))
    }

    fn file(&mut self, inode: u64, to: &Path, mode: u32) -> io::Result<()> {
        if let Some(first) = self.restored.get(&inode) {
            return fs::hard_link(first, to);
        }
        let content = match self.current.get(&inode) {
            Some(path) if (self.survives)() => fs::read(path)?,
            _ => self.disk.synced(inode)?,
        };
        self.restored.insert(inode, to.to_owned());
        fs::write(to, content)?;
        fs::set_permissions(to, Permissions::from_mode(mode))
    }
}

/// Encodes each entry as three NUL-terminated fields: name, kind, and either `<inode> <mode>` or a target.
fn encode(entries: &Entries) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, entry) in entries {
        let (kind, detail) = match entry {
            Entry::File { inode, mode } => (b"f", format!("{inode} {mode}").into_bytes()),
            Entry::Directory { inode, mode } => (b"d", format!("{inode} {mode}").into_bytes()),
            Entry::Link(target) => (b"l", target.as_os_str().as_bytes().to_vec()),
        };
        out.extend([name.as_bytes(), kind, &detail, b""].join(&0));
    }
    out
}

fn decode(bytes: &[u8]) -> Option<Entries> {
    let fields: Vec<&[u8]> = bytes.split(|byte| *byte == 0).collect();
    let entry = |[name, kind, detail]: &[&[u8]; 3]| {
        let numbers = || {
            let (inode, mode) = std::str::from_utf8(detail).ok()?.split_once(' ')?;
            inode.parse().ok().zip(mode.parse().ok())
        };
        let entry = match *kind {
            b"f" => numbers().map(|(inode, mode)| Entry::File { inode, mode })?,
            b"d" => numbers().map(|(inode, mode)| Entry::Directory { inode, mode })?,
            _ => Entry::Link(OsString::from_vec(detail.to_vec()).into()),
        };
        Some((OsString::from_vec(name.to_vec()), entry))
    };
    fields.as_chunks().0.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_synced_names_and_content() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap().join("data");
        fs::create_dir(&root).unwrap();
        fs::write(root.join("old"), "old").unwrap();
        let mut disk = SimulatedDisk::power_on(&root).unwrap();
        let mut sync = |name: &str| disk.record_one(&File::open(root.join(name)).unwrap()).unwrap();
        for name in ["old", "both", "name"] {
            fs::write(root.join(name), "new").unwrap();
        }
        sync("both");
        sync(".");
        fs::write(root.join("content"), "new").unwrap();
        sync("content");

        disk.cut_power(&mut || false).unwrap();
        let found = ["old", "both", "name", "content"].map(|name| fs::read_to_string(root.join(name)).ok());
        assert_eq!(found.each_ref().map(Option::as_deref), [Some("old"), Some("new"), Some(""), None]);
    }
}
