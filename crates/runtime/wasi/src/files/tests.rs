//! Tests the file system through the operations that guests use, without running a guest.

use std::fs;
use std::os::unix::fs::symlink;

use super::types::{DescriptorType, ErrorCode};
use tempfile::TempDir;

use super::node::{File, OpenFile};
use coracle_file_quota::ENTRY_BYTES;

use super::*;

/// A temporary host directory that holds containers' files.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::write(host.path("secret"), "secret").unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn container(&self, bytes_max: u64, writable: bool, mounts: Vec<MountPoint>) -> Guest {
        let upper = self.path("own");
        // The second exists anyway on a machine that has CA certificates.
        let directories = &["/srv/app", "/etc/ssl/certs"];
        let layout = Layout {
            image: None,
            upper_dir: &upper,
            bytes_max,
            quota: Quota::default(),
            writable,
            builtin: &[],
            ca_bundle: node_ca_bundle(),
            directories,
            mounts,
            restrictions: Restrictions::default(),
            sysctls: HashMap::new(),
            sockets: SocketTable::default(),
            volumes: Arc::default(),
            credentials: Credentials::default(),
            image_owner: (0, 0),
        };
        Guest::of(&ContainerFs::new(layout).unwrap_or_else(|failed| panic!("{failed:?}")))
    }
}

fn mounted(at: &str, source: MountSource, writable: bool) -> MountPoint {
    MountPoint { target: at.to_owned(), source, writable, ownership: Ownership::default(), limit: None }
}

/// A writable mount of `source`, which is in the volume at `root`.
fn limited(at: &str, source: MountSource, root: &Path, bytes: u64) -> MountPoint {
    let limit = VolumeLimit { root: root.to_owned(), bytes: Some(bytes), ..VolumeLimit::default() };
    MountPoint { limit: Some(limit), ..mounted(at, source, true) }
}

/// Performs a guest's operations relative to a base directory.
struct Guest(BaseDirectory, Option<ContainerFs>);

impl Guest {
    fn of(root: &ContainerFs) -> Self {
        Self(root.root_directory(), Some(root.clone()))
    }

    fn at(&self, path: &str) -> Self {
        match resolve(&self.0, path, true).and_then(path::ResolvedPath::node) {
            Ok(FileNode::Directory(directory)) => {
                Self(BaseDirectory { directory, is_root: false, credentials: None }, self.1.clone())
            }
            _ => panic!("no directory {path}"),
        }
    }

    fn place(&self, path: &str) -> node::Result<(Directory, String)> {
        resolve(&self.0, path, false)?.into_writable_entry()
    }

    fn open(&self, path: &str, write: bool) -> node::Result<OpenFile> {
        let found = resolve(&self.0, path, true)?;
        let file = match found.node {
            None if write => {
                let (parent, name) = found.into_writable_entry()?;
                parent.create_file(&name, None)?
            }
            Some(FileNode::File(file)) => file,
            Some(_) => return Err(ErrorCode::IsDirectory),
            None => return Err(ErrorCode::NoEntry),
        };
        if write && !file.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        file.open(write, write)
    }

    fn write(&self, path: &str, text: &str) -> node::Result<()> {
        self.open(path, true)?.write(text.as_bytes(), None)
    }

    fn read(&self, path: &str) -> node::Result<String> {
        read(&self.open(path, false)?)
    }

    fn make(&self, path: &str) -> node::Result<()> {
        let (parent, name) = self.place(path)?;
        parent.create_directory(&name, None)
    }

    fn link(&self, target: &str, path: &str) -> node::Result<()> {
        let (parent, name) = self.place(path)?;
        parent.create_link(&name, target)
    }

    fn hard_link(&self, old: &str, new: &str) -> node::Result<()> {
        let (from, old) = self.place(old)?;
        let (to, new) = self.place(new)?;
        to.link(&new, &from, &old)
    }

    fn rename(&self, old: &str, new: &str) -> node::Result<()> {
        let (from, old) = self.place(old)?;
        let (to, new) = self.place(new)?;
        from.rename(&old, &to, &new)
    }

    fn remove(&self, path: &str) -> node::Result<()> {
        let (parent, name) = self.place(path)?;
        parent.remove_file(&name)
    }

    fn remove_directory(&self, path: &str) -> node::Result<()> {
        let (parent, name) = self.place(path)?;
        parent.remove_directory(&name)
    }
}

fn read(file: &OpenFile) -> node::Result<String> {
    let mut buffer = vec![0; 100];
    let count = file.read(&mut buffer, 0)?;
    Ok(String::from_utf8_lossy(&buffer[..count]).into_owned())
}

// Threat model: SQLite files
#[test]
fn private_files_are_out_of_every_guests_reach() {
    let host = Host::new();
    fs::create_dir_all(host.path("volume/sub")).unwrap();
    let volume = host.path("volume").canonicalize().unwrap();
    let source = |path: &str| MountSource::Directory(volume.join(path));
    let mounts = vec![mounted("/data", source("sub"), true), mounted("/read-only", source("sub"), false)];
    let owner = host.container(1 << 20, true, mounts);
    let files = owner.1.as_ref().unwrap();
    owner.write("data/plain", "").unwrap();
    for path in ["/tmp/db", "/read-only/db", "/missing/db", "/data/plain", "/data/..", "data/db"] {
        assert!(files.private_file(path).is_err(), "{path}");
    }
    let private = files.private_file("/data/db").unwrap();
    let path = private.path;
    fs::write(&path, "rows").unwrap();

    // Another pod mounts the whole volume.
    let other =
        host.container(1 << 20, true, vec![mounted("/v", MountSource::Directory(volume.clone()), true)]);
    other.link("sub/.coracle-db/db", "v/link").unwrap();
    for result in [
        other.read("v/sub/.coracle-db/db").map(drop),
        other.write("v/sub/.coracle-db/db-journal", ""),
        other.write("v/link", ""),
        other.hard_link("v/sub/.coracle-db/db", "v/copy"),
        other.rename("v/sub/.coracle-db", "v/exposed"),
        other.remove_directory("v/sub/.coracle-db"),
        other.make("v/.CORACLE-DB"),
        other.link("/", "v/.coracle-db"),
        other.rename("v/sub", "v/.coracle-db"),
    ] {
        assert_eq!(result, Err(ErrorCode::Access));
    }
    let listed = DirStream::new(other.at("v/sub").0.directory).unwrap().next_batch().unwrap();
    assert_eq!(listed.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), ["plain"]);
    other.rename("v/sub", "v/moved").unwrap();
    other.link("/", "v/sub").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "rows");
}

#[test]
fn directory_operations_follow_posix_semantics() {
    let host = Host::new();
    let guest = host.container(1 << 20, true, Vec::new());
    guest.write("tmp/a", "one").unwrap();
    guest.hard_link("tmp/a", "srv/b").unwrap();
    guest.write("srv/b", "two").unwrap();
    assert_eq!(guest.read("tmp/a"), Ok("two".to_owned()));
    assert_eq!(resolve(&guest.0, "tmp/a", true).unwrap().node().unwrap().stat().unwrap().link_count, 2);

    guest.make("tmp/d").unwrap();
    assert_eq!(guest.make("tmp/d"), Err(ErrorCode::Exist));
    guest.write("tmp/d/x", "x").unwrap();
    for (old, new, expected) in [
        ("tmp/d", "tmp/d/below", ErrorCode::Invalid),
        ("tmp/d", "srv/b", ErrorCode::NotDirectory),
        ("srv/b", "tmp/d", ErrorCode::IsDirectory),
        ("srv/app", "tmp/d", ErrorCode::NotEmpty),
        ("srv/none", "tmp/e", ErrorCode::NoEntry),
        ("srv/b", "tmp/a/c", ErrorCode::NotDirectory),
    ] {
        assert_eq!(guest.rename(old, new), Err(expected), "{old} to {new}");
    }
    guest.rename("tmp/a", "srv/b").unwrap();
    assert_eq!(
        guest.read("tmp/a"),
        Ok("two".to_owned()),
        "renaming onto a hard link to the same file is a no-op"
    );
    guest.rename("tmp/d", "srv/app").unwrap();
    assert_eq!(guest.read("srv/app/x"), Ok("x".to_owned()));
    assert_eq!(guest.remove_directory("srv/app"), Err(ErrorCode::NotEmpty));
    assert_eq!(guest.remove("srv/app"), Err(ErrorCode::IsDirectory));

    let held = guest.at("srv/app");
    guest.remove("srv/app/x").unwrap();
    guest.remove_directory("srv/app").unwrap();
    assert_eq!(held.write("late", ""), Err(ErrorCode::NoEntry));
}

#[test]
fn tmp_is_writable_for_all_users_despite_a_mount_below_it() {
    let host = Host::new();
    let certificate = mounted("/tmp/certs/tls.crt", MountSource::Text("a".to_owned()), false);
    let guest = host.container(1 << 20, true, vec![certificate]);
    assert_eq!(guest.at("tmp").0.directory.permissions(&Credentials::default()).unwrap().mode, 0o1777);
}

#[test]
fn links_cannot_escape_the_container() {
    let host = Host::new();
    let guest = host.container(1 << 20, true, Vec::new());
    guest.write("tmp/a", "a").unwrap();
    for (target, name) in [("/tmp/a", "abs"), ("../../../tmp/a", "up"), ("loop", "loop"), ("/tmp", "dir")] {
        guest.link(target, &format!("srv/{name}")).unwrap();
    }
    for path in ["srv/abs", "srv/up", "srv/dir/a", "../../tmp/a", "srv/dir/../tmp/./a"] {
        assert_eq!(guest.read(path), Ok("a".to_owned()), "{path}");
    }
    assert_eq!(guest.read("srv/loop"), Err(ErrorCode::Loop));
    let deeper = guest.at("srv");
    for path in ["..", "../tmp/a", "abs", "up", "app/../../tmp/a", "/tmp/a"] {
        assert_eq!(deeper.read(path), Err(ErrorCode::NotPermitted), "{path}");
    }
    let secret = host.path("secret");
    assert_eq!(guest.read(secret.to_str().unwrap()), Err(ErrorCode::NotPermitted));
    guest.link(secret.to_str().unwrap(), "srv/out").unwrap();
    assert_eq!(guest.read("srv/out"), Err(ErrorCode::NoEntry));
    assert_eq!(guest.read(&"x/".repeat(3000)), Err(ErrorCode::NameTooLong));
    assert_eq!(guest.write(&"x".repeat(300), ""), Err(ErrorCode::NameTooLong));
}

#[test]
fn image_files_are_copy_on_write() {
    let host = Host::new();
    let image = host.path("image");
    fs::create_dir_all(image.join("etc/deep")).unwrap();
    fs::write(image.join("etc/conf"), "image's").unwrap();
    symlink("etc/conf", image.join("conf")).unwrap();
    let guests = ["one", "two"].map(|name| {
        let top = Tree::create_root(
            Backing::Disk(host.path(name), Quota::default()),
            (1 << 20, &Default::default()),
            Some(&image),
            Permissions::root_owned(0o755),
        );
        Guest(BaseDirectory::root(Directory::Tree(top, true)), None)
    });
    let reading = guests[0].open("etc/conf", false).unwrap();
    assert_eq!(read(&reading), Ok("image's".to_owned()));
    assert!(!host.path("one").exists(), "reading does not copy");
    let Ok(FileNode::File(file)) = resolve(&guests[0].0, "conf", true).unwrap().node() else { panic!() };
    file.open(true, false).unwrap().write(b" and mine", None).unwrap();
    assert_eq!(read(&reading), Ok("image's and mine".to_owned()), "open handles see the write");
    guests[0].remove_directory("etc/deep").unwrap();
    guests[0].rename("etc", "usr").unwrap();
    assert_eq!(guests[0].read("usr/conf"), Ok("image's and mine".to_owned()));
    assert_eq!(guests[1].read("etc/conf"), Ok("image's".to_owned()));
    assert_eq!(fs::read_to_string(image.join("etc/conf")).unwrap(), "image's");
    assert!(image.join("etc/deep").exists());
}

// Threat model: Writable layer and current log
#[test]
fn writes_consume_quota_and_deletes_release_it() {
    let host = Host::new();
    let guest = host.container(2 * ENTRY_BYTES + 10, true, Vec::new());
    let bytes = || guest.1.as_ref().unwrap().used_bytes();
    guest.write("tmp/a", "12345678").unwrap();
    assert_eq!(guest.write("tmp/b", "123"), Err(ErrorCode::InsufficientSpace));
    assert_eq!(guest.write("tmp/c", ""), Err(ErrorCode::InsufficientSpace), "empty files count");
    let open = guest.open("tmp/b", true).unwrap();
    assert_eq!(open.set_size(3), Err(ErrorCode::InsufficientSpace), "holes count");
    assert_eq!(open.write(b"x", Some(u64::MAX)), Err(ErrorCode::FileTooLarge));
    open.set_size(2).unwrap();
    guest.remove("tmp/a").unwrap();
    guest.remove("tmp/b").unwrap();
    assert_eq!(bytes(), ENTRY_BYTES + 2, "the file is still open");
    open.write(b"1234567890", Some(0)).unwrap();
    assert_eq!(read(&open), Ok("1234567890".to_owned()));
    drop(open);
    assert_eq!(bytes(), 0);
    assert_eq!(fs::read_dir(host.path("own")).unwrap().count(), 0);
    guest.write("tmp/a", "x").unwrap();
    drop(guest);
    assert_eq!(fs::read_dir(host.path("own")).unwrap().count(), 0, "files are removed with the container");
}

#[test]
fn limits_the_number_of_directory_entries() {
    let host = Host::new();
    let guest = host.container(0, true, Vec::new());
    let mut here = guest.0.directory;
    // Deep enough to overflow the stack if directories were dropped recursively.
    let made = (0..).take_while(|_| {
        if here.create_directory("d", None).is_err() {
            return false;
        }
        let Ok(Some(FileNode::Directory(next))) = here.look_up("d") else { panic!() };
        here = next;
        true
    });
    assert_eq!(made.count(), 65_536 - 7, "/dev, /tmp, /srv/app and /etc/ssl/certs already exist");
    assert_eq!(here.create_link("x", "y"), Err(ErrorCode::InsufficientSpace));
}

// Threat model: File system escapes
#[test]
fn mounts_are_confined_to_their_source() {
    let host = Host::new();
    let data = host.path("data");
    let config = host.path("config");
    fs::create_dir_all(data.join("deep")).unwrap();
    fs::create_dir(&config).unwrap();
    fs::write(config.join("key"), "value").unwrap();
    symlink(host.path("secret"), data.join("abs")).unwrap();
    symlink("../secret", data.join("up")).unwrap();
    let what = MountSource::Directory;
    let guest = host.container(
        1000,
        false,
        vec![
            mounted("/data/deep/key", MountSource::File(config.join("key")), true),
            mounted("/data", what(data.clone()), true),
            mounted("/config", what(config.clone()), false),
            mounted("/again", what(data.clone()), false),
            mounted("/etc/text", MountSource::Text("text".to_owned()), false),
        ],
    );
    for path in ["data/abs", "data/up", "data/../secret"] {
        assert_eq!(guest.read(path), Err(ErrorCode::NoEntry), "{path}");
    }
    assert_eq!(guest.at("data").read("up"), Err(ErrorCode::NotPermitted));
    assert_eq!(guest.read("data/deep/key"), Ok("value".to_owned()), "a mount within a mount");
    assert_eq!(guest.read("etc/text"), Ok("text".to_owned()));
    for path in ["tmp/x", "config/x", "config/key", "again/x", "etc/text"] {
        assert_eq!(guest.write(path, ""), Err(ErrorCode::ReadOnly), "{path}");
    }
    // Not through a writable mount either.
    assert_eq!(guest.hard_link("config/key", "data/key"), Err(ErrorCode::ReadOnly));
    assert_eq!(guest.rename("data/deep/key", "data/x"), Err(ErrorCode::Busy));
    assert_eq!(guest.remove("data/deep/key"), Err(ErrorCode::Busy));
    guest.write("data/new", "new").unwrap();
    assert_eq!(fs::read_to_string(data.join("new")).unwrap(), "new");
    assert_eq!(guest.read("again/new"), Ok("new".to_owned()));
    // A directory is replaced by a symlink while a guest has it open.
    let held = guest.at("data/deep");
    fs::rename(data.join("deep"), data.join("moved")).unwrap();
    symlink(host.0.path(), data.join("deep")).unwrap();
    assert_eq!(guest.read("data/deep/secret"), Err(ErrorCode::NoEntry));
    assert_eq!(held.read("../../secret"), Err(ErrorCode::NotPermitted));
}

#[test]
fn mounts_are_separate_file_systems() {
    let host = Host::new();
    for name in ["one", "two"] {
        fs::create_dir(host.path(name)).unwrap();
    }
    let mount = |name: &str| mounted(&format!("/{name}"), MountSource::Directory(host.path(name)), true);
    let guest = host.container(1 << 20, true, vec![mount("one"), mount("two")]);
    guest.write("one/a", "a").unwrap();
    for to in ["two/a", "tmp/a"] {
        assert_eq!(guest.rename("one/a", to), Err(ErrorCode::CrossDevice));
        assert_eq!(guest.hard_link("one/a", to), Err(ErrorCode::CrossDevice));
    }
}

#[test]
fn memory_volumes_belong_to_the_pod() {
    let host = Host::new();
    let volumes = Volumes::default();
    let mount = |path: &str, writable| {
        vec![mounted(
            "/cache",
            MountSource::Memory(volumes.get_or_create("cache", Some(5), None), path.to_owned()),
            writable,
        )]
    };
    let writer = host.container(0, false, mount("", true));
    let reader = host.container(0, false, mount("sub", false));
    writer.write("cache/sub/a", "12345").unwrap();
    assert_eq!(writer.write("cache/b", "6"), Err(ErrorCode::InsufficientSpace));
    assert_eq!(reader.read("cache/a"), Ok("12345".to_owned()));
    assert_eq!(reader.write("cache/a", ""), Err(ErrorCode::ReadOnly));
    let Ok(FileNode::File(File::Tree(..))) = resolve(&reader.0, "cache/a", true).unwrap().node() else {
        panic!()
    };
    assert!(!host.path("own").exists());
}

#[test]
fn lists_each_entry_once() {
    let host = Host::new();
    let guest = host.container(0, true, Vec::new());
    let Directory::Tree(top, _) = &guest.0.directory else { panic!() };
    for number in 0..10 {
        guest.make(&format!("d{number}")).unwrap();
    }
    let mut last = None;
    let mut all = Vec::new();
    loop {
        let some = top.list(last.as_deref(), 3).unwrap();
        let Some((name, kind)) = some.last().cloned() else { break };
        assert_eq!(kind, DescriptorType::Directory);
        all.extend(some.into_iter().map(|(name, _)| name.to_string()));
        last = Some(name);
    }
    assert_eq!(all.len(), 15);
    assert!(all.is_sorted());
}

#[test]
fn operations_that_might_block_are_not_run_inline() {
    let host = Host::new();
    let volume = mounted("/volume", MountSource::Directory(host.path("")), true);
    let guest = host.container(4 << 20, true, vec![volume]);
    guest.write("tmp/small", "x").unwrap();
    guest.write("tmp/large", &"x".repeat(2 << 20)).unwrap();
    guest.link("/volume", "tmp/link").unwrap();
    let Directory::Tree(root, _) = &guest.0.directory else { panic!("the root is not a tree") };
    for path in ["tmp/large", "tmp/link/secret", "volume/secret", "tmp/../volume/secret"] {
        assert_eq!(root.try_at(path, || ()), None, "{path}");
    }
    for path in ["tmp/small", "./tmp/new"] {
        // After an operation that has waited for the disk, the following ones are not run inline.
        assert!((0..2000).any(|_| root.try_at(path, || ()).is_some()), "{path}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn only_operations_that_block_cause_offloading() {
    use std::time::{Duration, Instant};
    let host = Host::new();
    let guest = host.container(1 << 20, true, vec![]);
    let Directory::Tree(root, _) = &guest.0.directory else { panic!("the root is not a tree") };
    let spin = || {
        let until = Instant::now() + Duration::from_millis(3);
        while Instant::now() < until {}
    };
    // A page fault can block too, so this may take several attempts.
    let is_inline = || root.try_at("tmp/new", || ()).is_some();
    assert!((0..5000).any(|_| root.try_at("tmp/new", spin).is_some() && is_inline()));
    root.try_at("tmp/new", || std::thread::sleep(Duration::from_millis(3)));
    assert!(!is_inline());
}

#[test]
fn invalid_offsets_sizes_and_names_fail_as_on_linux() {
    let host = Host::new();
    let guest = host.container(1 << 20, true, vec![]);
    guest.write("tmp/file", "text").unwrap();
    let file = guest.open("tmp/file", false).unwrap();
    assert_eq!(file.try_read(&mut [0], u64::MAX), None);
    assert_eq!(file.read(&mut [0], u64::MAX), Err(ErrorCode::Invalid));
    assert_eq!(file.set_size(u64::MAX), Err(ErrorCode::Invalid));
    assert_eq!(guest.0.remove_file("tmp/."), Err(ErrorCode::IsDirectory));
}

// Threat model: Blobs
#[test]
fn capabilities_share_the_guests_mounts_and_quota() {
    use coracle_host_interfaces::files::Files as _;

    let host = Host::new();
    let volume = host.0.path().canonicalize().unwrap().join("volume");
    fs::create_dir(&volume).unwrap();
    symlink(host.path("secret"), volume.join("link")).unwrap();
    let mounts = vec![mounted("/data", MountSource::Directory(volume.clone()), true)];
    let files = host.container(ENTRY_BYTES + 4, true, mounts).1.unwrap();
    assert!(files.is_mount_point("/data") && !files.is_mount_point("/srv"));

    files.create_directory("/data/blobs").unwrap();
    files.create("/data/blobs/new").unwrap().write_at(b"content", 0).unwrap();
    files.rename("/data/blobs/new", "/data/object").unwrap();
    files.sync_directory("/data").unwrap();
    assert_eq!(fs::read(volume.join("object")).unwrap(), b"content");
    assert_eq!(files.list("/data").unwrap().map(Result::unwrap).collect::<Vec<_>>(), ["object"]);
    assert_eq!(files.open("/data/link").err().unwrap().kind(), io::ErrorKind::NotFound);

    let too_large = files.create("/tmp/object").unwrap().write_at(b"content", 0);
    assert_eq!(too_large.unwrap_err().kind(), io::ErrorKind::StorageFull);
}

// Threat model: Node-local key-value stores
#[test]
fn node_stores_are_hidden_and_share_a_quota() {
    let host = Host::new();
    let store = host.path("stores/old.store");
    fs::create_dir_all(&store).unwrap();
    let interrupted = store.join(".0123456789abcdef");
    fs::write(&interrupted, "x").unwrap();
    let root = host.path("stores").canonicalize().unwrap();
    let [first, second] = [(); 2].map(|()| {
        let source = MountSource::Directory(root.clone());
        let guest =
            host.container(0, true, vec![limited(coracle_cri::NODE_STORES_PATH, source, &root, 100_000)]);
        assert!(guest.open(".key-value/old.store", false).is_err());
        guest.1.unwrap().node_bucket("..").unwrap()
    });
    assert!(!interrupted.exists());
    first.set("a", &[0; 50_000]).unwrap();
    assert_eq!(second.set("b", &[0; 50_000]), Err(ErrorCode::InsufficientSpace));
    first.delete("a").unwrap();
    second.set("b", &[0; 50_000]).unwrap();
}

// Threat model: Files on a claim
#[test]
fn all_mounts_of_a_volume_share_its_limit() {
    let host = Host::new();
    let root = host.0.path().canonicalize().unwrap().join("volume");
    fs::create_dir_all(root.join("sub")).unwrap();
    fs::write(root.join("file"), "").unwrap();
    // The node mounts a single file through a hard link outside of the volume.
    let pinned = root.with_file_name("pinned");
    fs::hard_link(root.join("file"), &pinned).unwrap();
    let mounts = vec![
        limited("/all", MountSource::Directory(root.clone()), &root, 100_000),
        limited("/sub", MountSource::Directory(root.join("sub")), &root, 100_000),
        limited("/file", MountSource::File(pinned), &root, 100_000),
    ];
    let guest = host.container(0, true, mounts);
    let half = "x".repeat(50_000);
    guest.write("sub/a", &half).unwrap();
    assert_eq!(guest.write("all/b", &half), Err(ErrorCode::InsufficientSpace));
    assert_eq!(guest.0.space("sub").map(|space| (space.total, space.available)), Ok((100_000, 0)));
    guest.remove("all/b").unwrap();
    guest.remove("sub/a").unwrap();

    guest.write("file", &half).unwrap();
    guest.remove("all/file").unwrap();
    assert_eq!(guest.write("sub/a", &half), Err(ErrorCode::InsufficientSpace), "the file is still mounted");
}

// Threat model: Runs
#[test]
fn input_files_follow_no_links_and_output_is_writable_in_a_read_only_root() {
    let host = Host::new();
    let guest = host.container(1 << 20, true, Vec::new());
    let files = guest.1.clone().unwrap();
    guest.place("srv/app/link").unwrap().0.create_link("link", "/tmp").unwrap();
    assert!(files.create_input_file("/srv/app", "link/file").is_err());
    files.create_input_file("/srv/app", "link").unwrap().write(b"input", None).unwrap();
    assert_eq!(guest.read("srv/app/link").unwrap(), "input");

    files.clear();
    assert_eq!(files.used_bytes(), 0);

    let guest = host.container(1 << 20, false, Vec::new());
    let output = guest.1.as_ref().unwrap().create_output_directory().unwrap();
    assert!(output.is_known_empty());
    guest.write("output/result", "text").unwrap();
    guest.write("output/a\\b", "text").unwrap();
    guest.write("output/a\nb", "text").unwrap();
    let listed = output.list();
    assert_eq!(listed.files.iter().map(|(file, _)| file.path.as_str()).collect::<Vec<_>>(), ["result"]);
    assert!(listed.error.unwrap().ends_with("a control character (and 1 more)"));
}
