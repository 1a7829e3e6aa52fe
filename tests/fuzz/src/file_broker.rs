//! The target for the file requests of a compromised worker.
//!
//! Each line of an input is an operation and its locations, such as `rename rw/file 0:dir`. A location is a path in a
//! temporary directory, `N:path` for an entry of the Nth opened file, or `N:` for that file itself. Paths consist of a
//! few fixed names, so that a broken policy cannot damage the machine. `_` stands for a space.

use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::SystemTime;

use coracle_file_broker::{self as broker, Access, Direction, Grants, Location, Open};
use coracle_util::ipc::Channel;
use rustix::fs::OFlags;

const NAMES: [&str; 10] = ["rw", "ro", "secret", "layer", "file", "dir", "link", "dir (deleted)", ".", ".."];
/// Leads to the directory of the grants. It is deeper than all of an input's `..` can climb.
const PADDING: &str = "a/a/a/a";
const PARENTS_MAX: usize = 4;
const OPERATIONS_MAX: usize = 32;

/// The grants of this process, which is both the node and its worker.
static GRANTS: LazyLock<Grants> = LazyLock::new(|| {
    let grants = Grants::default();
    let (worker, node) = Channel::pair().unwrap();
    let serving = broker::serve(node.into(), grants.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::spawn(move || runtime.block_on(serving));
    broker::connect(worker);
    grants
});

/// Runs a worker's operations. It may write `rw` and `layer`, and read `ro`. It must not change `ro`, or change or
/// open `secret`.
pub fn file_broker(data: &[u8]) -> bool {
    let Ok(script) = std::str::from_utf8(data) else { return false };
    if script.matches("..").count() > PARENTS_MAX {
        return false;
    }
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().canonicalize().unwrap().join(PADDING);
    for name in ["rw", "ro", "secret"] {
        fs::create_dir_all(root.join(name)).unwrap();
        fs::write(root.join(name).join("file"), name).unwrap();
    }
    let _grants = [("rw", Access::Write), ("ro", Access::Read), ("layer", Access::Layer)]
        .map(|(name, access)| GRANTS.add(&root.join(name), access));
    let describe_all = |names: [&str; 2]| names.map(|name| State::of(&root.join(name)));
    let readable = describe_all(["ro", "ro/file"]);
    let secret = describe_all(["secret", "secret/file"]);

    let mut worker = Worker { root: &root, files: Vec::new() };
    let performed = script.lines().take(OPERATIONS_MAX).filter_map(|line| worker.perform(line)).count();

    assert_eq!(describe_all(["ro", "ro/file"]), readable, "a read-only file has changed");
    assert_eq!(describe_all(["secret", "secret/file"]), secret, "a file without a grant has changed");
    for file in &worker.files {
        let inode = file.metadata().unwrap().ino();
        let is_among = |states: &[State]| states.iter().any(|state| state.inode == inode);
        let is_writable = rustix::fs::fcntl_getfl(file).unwrap().intersects(OFlags::WRONLY | OFlags::RDWR);
        assert!(!is_among(&secret), "a file without a grant was opened");
        assert!(!is_writable || !is_among(&readable), "a read-only file was opened for writing");
    }
    performed > 0
}

#[derive(Debug, PartialEq)]
struct State {
    inode: u64,
    links: u64,
    mode: u32,
    modified: SystemTime,
    entries: usize,
}

impl State {
    fn of(path: &Path) -> Self {
        let metadata = path.symlink_metadata().expect("a protected file should not be removed");
        Self {
            inode: metadata.ino(),
            links: metadata.nlink(),
            mode: metadata.mode(),
            modified: metadata.modified().unwrap(),
            entries: fs::read_dir(path).map_or(0, Iterator::count),
        }
    }
}

struct Worker<'a> {
    root: &'a Path,
    files: Vec<File>,
}

/// The owned form of a [`Location`].
enum Place<'a> {
    Path(PathBuf),
    Entry(&'a File, PathBuf),
}

impl Worker<'_> {
    /// Returns `None` if the line is invalid or the operation fails.
    fn perform(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        let operation = words.next()?;
        let first = self.place(words.next()?)?;
        let at = first.location();
        let mut second = || self.place(words.next()?);

        let how = match operation {
            "inspect" => Open::Inspect,
            "search" => Open::Search,
            "list" => Open::List,
            "read" => Open::File(Direction::Read),
            "write" => Open::File(Direction::ReadWrite),
            "create" => Open::Create(0o6755),
            "device" => Open::Device(Direction::ReadWrite),
            "readlink" => return broker::read_link(at).ok().map(drop),
            "mkdir" => return broker::create_directory(at, 0o755).ok(),
            "unlink" => return broker::remove_file(at).ok(),
            "rmdir" => return broker::remove_directory(at).ok(),
            "touch" => return broker::set_times(at, (None, Some(SystemTime::UNIX_EPOCH))).ok(),
            "rename" => return broker::rename(at, second()?.location()).ok(),
            "link" => return broker::hard_link(at, second()?.location()).ok(),
            "symlink" => {
                let (Place::Path(target) | Place::Entry(_, target)) = second()?;
                return broker::symlink(target.to_str()?, at).ok();
            }
            "chmod" => {
                let Place::Entry(file, _) = first else { return None };
                return broker::set_mode(file, 0o6777).ok();
            }
            _ => return None,
        };
        let file = broker::open(at, how).ok()?;
        self.files.push(file);
        Some(())
    }

    fn place(&self, word: &str) -> Option<Place<'_>> {
        let (index, path) = word.split_once(':').unwrap_or(("", word));
        let path = path.replace('_', " ");
        if path.starts_with('/') || !path.split('/').all(|name| name.is_empty() || NAMES.contains(&name)) {
            return None;
        }
        if index.is_empty() {
            return Some(Place::Path(self.root.join(path)));
        }
        Some(Place::Entry(self.files.get(index.parse::<usize>().ok()?)?, path.into()))
    }
}

impl Place<'_> {
    fn location(&self) -> Location<'_> {
        match self {
            Self::Path(path) => Location::Canonical(path),
            Self::Entry(file, name) if name.as_os_str().is_empty() => Location::Descriptor(file.as_fd()),
            Self::Entry(directory, name) => Location::entry(*directory, name),
        }
    }
}
