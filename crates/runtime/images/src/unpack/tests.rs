//! Tests unpacking of ordinary and malicious layers.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use coracle_confinement::job::{Failure, Job};

use super::testing::{ApplyLayers, run};
use super::*;
use crate::PullError;

const MODULE: &[u8] = b"\0asm\x01\0\0\0";

struct Tar(tar::Builder<Vec<u8>>);

impl Tar {
    fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn add(mut self, kind: EntryType, name: &str, link: &str, content: &[u8]) -> Self {
        let mut header = Header::new_gnu();
        // Write the raw fields: the builder's setters reject hostile paths.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_size(content.len() as u64);
        header.set_mode(0o4777);
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    fn file(self, name: &str, content: &[u8]) -> Self {
        self.add(EntryType::Regular, name, "", content)
    }

    fn done(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

use tar::Header;

fn unpack(layers: &[Vec<u8>], root: &Path) -> Result<Vec<(String, Digest)>, PullError> {
    let job = ApplyLayers(layers.len(), Limits { bytes: 1 << 20, members: 20 });
    Ok(run(&job, layers, root)?.into_iter().map(|module| (module.path, module.digest)).collect())
}

/// A compromised job, which sends these entries.
#[derive(Serialize, Deserialize)]
struct SendEntries(Vec<(String, TreeEntry)>);

impl Job for SendEntries {
    const NAME: &'static str = "test";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        parent.send(&Step::Content { name: Vec::new(), mode: 0o644 })?;
        parent.send_content(b"x")?;
        parent.send(&Step::Root)?;
        for (path, entry) in self.0 {
            parent.send(&Step::Entry { path: path.into(), entry })?;
        }
        Ok(parent.send(&Step::Done(Vec::new()))?)
    }
}

// Threat model: Hostile layers
#[test]
fn a_compromised_job_cannot_write_or_link_outside_the_root() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    let file = |path: &str| (path.to_owned(), TreeEntry::File(0));
    let link = |path: &str, to: &str| (path.to_owned(), TreeEntry::Link(to.into()));
    let directory = |path: &str| (path.to_owned(), TreeEntry::Directory(0o755));
    for entries in [
        vec![file("../../x")],
        vec![file("/x")],
        vec![directory("a"), directory("a/..")],
        vec![directory("a"), link("a/top", ".."), link("a/top/up", "../..")],
        vec![link("a", "b"), file("a")],
    ] {
        assert!(run(&SendEntries(entries.clone()), &[], &root).is_err(), "{entries:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    run(&SendEntries(vec![link("up", "../.."), link("host", "/etc")]), &[], &root).unwrap();
    assert_eq!(
        ["up", "host"].map(|name| fs::read_link(root.join(name)).unwrap()),
        [".", "etc"].map(Path::new)
    );
}

#[test]
fn applies_layers_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    let long = format!("deep/{}/x", "n".repeat(120));
    let mut lower = Tar::new().file("./app.wasm", MODULE).file("etc/old", b"1").file("etc/kept", b"2");
    let mut header = Header::new_gnu();
    header.set_size(4);
    lower.0.append_data(&mut header, &long, &b"long"[..]).unwrap();
    let upper = Tar::new()
        .file("etc/.wh.old", b"")
        .add(EntryType::Symlink, "bin/app", "/app.wasm", b"")
        .add(EntryType::Link, "copy.wasm", "app.wasm", b"")
        .add(EntryType::Char, "dev/null", "", b"")
        .file("etc/new", b"3");
    let modules = unpack(&[lower.done(), upper.done()], &root).unwrap();
    let of = Digest::of(MODULE);
    let expected = ["/app.wasm", "/bin/app", "/copy.wasm"].map(|path| (path.to_owned(), of));
    assert_eq!(modules, expected);
    assert!(!root.join("etc/old").exists() && !root.join("dev/null").exists());
    assert_eq!(fs::read(root.join("etc/kept")).unwrap(), b"2");
    assert_eq!(fs::read(root.join("bin/app")).unwrap(), MODULE);
    assert_eq!(fs::read(root.join(long)).unwrap(), b"long");
}

#[test]
fn preserves_file_modes() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    let mut tar = Tar::new().file("bin/app", b"1").add(EntryType::Directory, "tmp/", "", b"");
    for (name, mode) in [("etc/passwd", 0o644), ("etc/shadow", 0)] {
        let mut header = Header::new_gnu();
        header.set_mode(mode);
        header.set_size(0);
        tar.0.append_data(&mut header, name, &b""[..]).unwrap();
    }
    unpack(&[tar.done()], &root).unwrap();
    let mode = |path: &str| fs::metadata(root.join(path)).unwrap().mode() & 0o7777;
    let modes = ["bin", "bin/app", "tmp", "etc/passwd", "etc/shadow"].map(mode);
    assert_eq!(modes, [0o755, 0o777, 0o777, 0o644, 0o400]);
}

// Threat model: Hostile layers
#[test]
fn rejects_malicious_layers_without_writing_outside_the_root() {
    let dir = tempfile::tempdir().unwrap();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    let to = outside.to_str().unwrap();
    let mut huge = Tar::new().done();
    let mut header = Header::new_gnu();
    header.set_path("huge").unwrap();
    header.set_size(1 << 40);
    header.set_cksum();
    huge.splice(0..0, header.as_bytes().iter().copied());
    let mut bomb = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    bomb.write_all(&Tar::new().file("zeros", &vec![0; 2 << 20]).done()).unwrap();
    let many = (0..30).fold(Tar::new(), |tar, n| tar.file(&n.to_string(), b"")).done();
    for (case, layers) in [
        ("dots", vec![Tar::new().file("../outside/x", b"x").done()]),
        ("inner dots", vec![Tar::new().file("a/../../outside/x", b"x").done()]),
        ("huge", vec![huge]),
        ("bomb", vec![bomb.finish().unwrap()]),
        ("many", vec![many]),
        ("hard link", vec![Tar::new().add(EntryType::Link, "x", "../../etc/passwd", b"").done()]),
        ("whiteout", vec![Tar::new().file("a/.wh...", b"").done()]),
        ("sparse", vec![Tar::new().add(EntryType::GNUSparse, "x", "", b"").done()]),
        ("not a tar archive", vec![b"hello".repeat(200)]),
    ] {
        let root = dir.path().join("root");
        assert!(unpack(&layers, &root).is_err(), "{case}");
        assert!(!root.exists(), "{case}");
    }
    // Links resolve inside the image, never to host files.
    let root = dir.path().join("root");
    let links = Tar::new()
        .add(EntryType::Symlink, "absolute", to, b"")
        .add(EntryType::Symlink, "up", "../../outside", b"")
        .file("absolute/x", b"x")
        .file("up/y", b"y");
    unpack(&[links.done()], &root).unwrap();
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    assert!(root.join("absolute/x").canonicalize().unwrap().starts_with(root.canonicalize().unwrap()));
    assert_eq!(fs::read(root.join("outside/y")).unwrap(), b"y");
}

#[test]
fn chained_symlinks_resolve_as_in_a_container() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    fs::write(dir.path().join("secret"), "host").unwrap();
    let layer = Tar::new()
        .file("secret", b"image")
        .file("usr/lib/x", b"")
        .file("usr/data", b"data")
        .add(EntryType::Symlink, "a/top", "..", b"")
        .add(EntryType::Symlink, "escape", "a/top/../secret", b"")
        .add(EntryType::Symlink, "lib", "usr/lib", b"")
        .add(EntryType::Symlink, "a/relative", "../lib/../data", b"")
        .add(EntryType::Symlink, "a/absolute", "/lib/../data", b"")
        .add(EntryType::Symlink, "loop", "loop/../loop", b"");
    unpack(&[layer.done()], &root).unwrap();
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    assert_eq!(["escape", "a/relative", "a/absolute"].map(read), ["image", "data", "data"]);
}
