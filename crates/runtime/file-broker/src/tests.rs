//! Sends the requests of a hostile worker to a real server.

use std::fs::{self, File, Permissions};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use coracle_util::ipc::{Channel, is_violation};
use rustix::fs::{CWD, Mode};
use rustix::io::{Errno, Result};
use tokio::runtime::Runtime;

use crate::client::Client;
use crate::protocol::Operation::{self, *};
use crate::protocol::{CHANNELS_MAX, Request};
use crate::{Access, Direction, Grant, Grants, Location, Open as How, serve};

const DENIED: Result<()> = Err(Errno::ACCESS);
const READ: Operation = Open(How::File(Direction::Read));
const WRITE: Operation = Open(How::File(Direction::ReadWrite));
const CREATE: Operation = Open(How::Create(0o6755));
const TOUCH: Operation = SetTimes(None, Some(Duration::from_secs(7)));
const SYMLINK: Operation = Symlink(std::borrow::Cow::Borrowed("/"));
const QUERIES: [Operation; 5] = [READ, Open(How::Inspect), Open(How::Search), Open(How::List), ReadLink];
const CHANGES: [Operation; 8] =
    [WRITE, TOUCH, SetMode(0o777), CREATE, SYMLINK, RemoveFile, RemoveDirectory, CreateDirectory(0o777)];

/// Has the directories `ro`, `rw` and `rw-not`, each with a `file`. The last is not granted.
struct Worker {
    client: Client,
    grants: Grants,
    runtime: Runtime,
    directory: tempfile::TempDir,
    held: Vec<Grant>,
}

impl Worker {
    fn new() -> Self {
        let (near, far) = Channel::pair().unwrap();
        let grants = Grants::default();
        let runtime = Runtime::new().unwrap();
        runtime.spawn(serve(far.into(), grants.clone()));
        let directory = tempfile::tempdir().unwrap();
        let mut worker = Self { client: Client::new(near), grants, runtime, directory, held: Vec::new() };
        for name in ["ro", "rw", "rw-not"] {
            fs::create_dir(worker.path(name)).unwrap();
            fs::write(worker.path(name).join("file"), name).unwrap();
        }
        worker.grant("ro", Access::Read);
        worker.grant("rw", Access::Write);
        worker
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().unwrap().join(name)
    }

    fn grant(&mut self, name: &str, access: Access) {
        self.held.push(self.grants.add(&self.path(name), access));
    }

    fn run(&self, operation: &Operation, names: &[&str]) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| self.path(name)).collect();
        let locations: Vec<_> = paths.iter().map(|path| Location::Trusted(path)).collect();
        self.client.call(operation.clone(), &locations).map(drop)
    }

    fn run_at(&self, operation: &Operation, location: Location) -> Result<()> {
        self.client.call(operation.clone(), &[location]).map(drop)
    }

    fn open(&self, name: &str, how: How) -> File {
        self.client.call(Open(how), &[Location::Canonical(&self.path(name))]).unwrap().file.unwrap()
    }

    /// Tries each way to refer to an existing file.
    fn assert_denied(&self, operation: &Operation, name: &str) {
        let path = self.path(name);
        let file = File::open(&path).unwrap();
        let parent = File::open(path.parent().unwrap()).unwrap();
        let entry = Location::entry(&parent, path.file_name().unwrap());
        for location in
            [Location::Trusted(&path), entry, Location::entry(&file, "."), Location::Descriptor(file.as_fd())]
        {
            assert_eq!(self.run_at(operation, location), DENIED, "{operation:?} {name} {location:?}");
        }
    }
}

#[test]
fn writable_tree_supports_every_change() {
    let worker = Worker::new();
    worker.run(&CreateDirectory(0o700), &["rw/a"]).unwrap();
    let file = worker.open("rw/a/new", How::Create(0o600));
    worker.run(&HardLink, &["rw/a/new", "rw/b"]).unwrap();
    worker.run(&Rename, &["rw/b", "rw/file"]).unwrap();
    worker.run(&RemoveFile, &["rw/a/new"]).unwrap();
    worker.run(&RemoveDirectory, &["rw/a"]).unwrap();
    worker.run_at(&TOUCH, Location::Descriptor(file.as_fd())).unwrap();
    assert_eq!(worker.path("rw/file").metadata().unwrap().mtime(), 7);
    let directory = worker.open("rw", How::Search);
    let link = Location::entry(&directory, "link");
    worker.run_at(&SYMLINK, link).unwrap();
    assert_eq!(worker.client.call(ReadLink, &[link]).unwrap().bytes, b"/");
}

// Threat model: Worker file access
#[test]
fn nothing_outside_the_grants_is_reachable() {
    let mut worker = Worker::new();
    worker.grant("rw-not/single", Access::Write);
    let directory = worker.open("rw", How::Search);
    for operation in QUERIES.iter().chain(&CHANGES) {
        for name in ["", "rw-not", "rw-not/file", "rw/../rw-not/file"] {
            worker.assert_denied(operation, name);
        }
        assert_eq!(worker.run(operation, &["missing/file"]), DENIED);
        for name in [Path::new(".."), Path::new("../rw-not/file"), &worker.path("rw-not/file")] {
            assert_eq!(worker.run_at(operation, Location::entry(&directory, name)), DENIED);
        }
    }
}

// Threat model: Worker file access
#[test]
fn symlinks_are_not_followed() {
    let worker = Worker::new();
    symlink("../rw-not", worker.path("rw/out")).unwrap();
    symlink("../rw-not/file", worker.path("rw/link")).unwrap();
    let out = worker.open("rw/out", How::Inspect);
    for operation in QUERIES.iter().chain(&CHANGES) {
        assert!(worker.run(operation, &["rw/out/file"]).is_err());
        assert!(worker.run_at(operation, Location::entry(&out, "file")).is_err());
        assert!(worker.run_at(operation, Location::Descriptor(out.as_fd())).is_err());
    }
    worker.run(&HardLink, &["rw/link", "rw/copy"]).unwrap();
    for name in ["rw/out", "rw/out/", "rw/out/.", "rw/link", "rw/copy"] {
        for operation in [READ, WRITE, CREATE, Open(How::List), Open(How::Search)] {
            assert!(worker.run(&operation, &[name]).is_err(), "{operation:?} {name}");
        }
        worker.run(&TOUCH, &[name]).unwrap();
        assert_ne!(worker.path(name).metadata().unwrap().mtime(), 7);
    }
}

// Threat model: Worker file access
#[test]
fn read_grants_and_roots_cannot_be_changed() {
    let mut worker = Worker::new();
    worker.grant("rw-not/file", Access::Write);
    worker.grant("layer", Access::Layer);
    assert_eq!((worker.run(&READ, &["ro/file"]), worker.run(&WRITE, &["rw-not/file"])), (Ok(()), Ok(())));
    for operation in &CHANGES {
        worker.assert_denied(operation, "ro");
        worker.assert_denied(operation, "ro/file");
    }
    for name in ["ro/file", "ro", "rw", "rw/.", "rw-not/file", "layer"] {
        for operation in [Rename, HardLink] {
            assert_eq!(worker.run(&operation, &[name, "rw/new"]), DENIED);
            assert_eq!(worker.run(&operation, &["rw/file", name]), DENIED);
        }
        for operation in [CREATE, SYMLINK, RemoveFile] {
            assert_eq!(worker.run(&operation, &[name]), DENIED);
        }
        for operation in [CreateDirectory(0o700), RemoveDirectory] {
            assert_eq!(worker.run(&operation, &[name]), if name == "layer" { Ok(()) } else { DENIED });
        }
    }
}

#[test]
fn unlinked_file_is_not_mistaken_for_another_grant() {
    let mut worker = Worker::new();
    fs::write(worker.path("ro/file (deleted)"), "").unwrap();
    worker.grant("ro/file (deleted)", Access::Write);
    let files = ["ro/file", "ro/file (deleted)"].map(|name| worker.open(name, How::Inspect));
    fs::remove_file(worker.path("ro/file")).unwrap();
    assert_eq!(
        files.map(|file| worker.run_at(&SetMode(0), Location::Descriptor(file.as_fd()))),
        [DENIED, Ok(())]
    );
}

// Threat model: Worker file access
#[test]
fn setuid_files_cannot_be_created_or_written() {
    let worker = Worker::new();
    let file = worker.open("rw/new", How::Create(0o6700));
    assert_eq!(file.metadata().unwrap().mode() & 0o7777, 0o700);
    worker.run_at(&SetMode(0o6755), Location::Descriptor(file.as_fd())).unwrap();
    assert_eq!(file.metadata().unwrap().mode() & 0o7777, 0o755);
    file.set_permissions(Permissions::from_mode(0o4755)).unwrap();
    assert_eq!(worker.run(&WRITE, &["rw/new"]), DENIED);
}

#[test]
fn only_granted_special_files_can_be_opened() {
    let mut worker = Worker::new();
    rustix::fs::mkfifoat(CWD, worker.path("rw/fifo"), Mode::RWXU).unwrap();
    symlink("/dev/null", worker.path("by-id")).unwrap();
    worker.grant("/", Access::Read);
    let device = Open(How::Device(Direction::Read));
    let process = format!("/proc/{}", std::process::id());
    for name in ["rw/fifo", "/dev/null", &format!("{process}/mem"), &format!("{process}/exe")] {
        assert_eq!((worker.run(&READ, &[name]), worker.run(&device, &[name])), (DENIED, DENIED), "{name}");
    }
    worker.run(&READ, &[&format!("{process}/stat")]).unwrap();
    worker.run(&Open(How::List), &["/"]).unwrap();
    for (name, expected) in [("by-id", Ok(())), ("rw/fifo", Err(Errno::NODEV))] {
        worker.grant(name, Access::Device { is_readable: true, is_writable: false });
        assert_eq!(worker.run(&device, &[name]), expected);
        assert_eq!(worker.run(&Open(How::Device(Direction::ReadWrite)), &[name]), DENIED);
    }
}

// Threat model: Worker file access
#[test]
fn access_ends_with_the_last_grant() {
    let mut worker = Worker::new();
    worker.grant("rw", Access::Write);
    let directory = worker.open("rw", How::Search);
    for expected in [Ok(()), DENIED] {
        worker.held.pop();
        assert_eq!(worker.run_at(&WRITE, Location::entry(&directory, "file")), expected);
    }
}

#[test]
fn threads_share_channels_until_the_server_is_dropped() {
    let worker = Worker::new();
    assert_eq!(worker.run(&READ, &[&"x".repeat(1 << 20)]), Err(Errno::NAMETOOLONG));
    std::thread::scope(|scope| {
        for _ in 0..3 * CHANNELS_MAX {
            scope.spawn(|| (0..50).for_each(|_| worker.run(&READ, &["ro/file"]).unwrap()));
        }
    });
    let path = worker.path("ro/file");
    drop(worker.runtime);
    assert!(worker.client.call(READ, &[Location::Canonical(&path)]).is_err());
}

#[tokio::test]
async fn missing_descriptor_is_a_violation() {
    let (near, far) = Channel::pair().unwrap();
    let (request, _) = Request::new(READ, &[Location::entry(&near, "file")]).unwrap();
    near.dial().await.unwrap().send(&request, &[]).await.unwrap();
    assert!(is_violation(&serve(far.into(), Grants::default()).await.unwrap_err()));
}
