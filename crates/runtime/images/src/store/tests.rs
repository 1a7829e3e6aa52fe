//! Tests the image store: names, persistence, sharing between processes, corruption and formats.

use super::*;

/// The smallest valid module, and a second, distinct module.
const EMPTY: &[u8] = b"\0asm\x01\0\0\0";
const CUSTOM: &[u8] = b"\0asm\x01\0\0\0\0\x02\x01x";

#[test]
fn a_loaded_image_is_found_by_every_name_and_by_id() {
    let dir = tempfile::tempdir().unwrap();
    for dir in [Some(dir.path()), None] {
        let store = Store::open(dir).unwrap();
        let image = store.load(EMPTY, "app:v1").unwrap();
        store.load(EMPTY, "other.io/app").unwrap();
        assert_eq!(image.id, Digest::of(EMPTY));
        assert_eq!(image.size, 8);
        let both = store.resolve("app:v1").unwrap();
        assert_eq!(both.repo_tags, ["docker.io/library/app:v1", "other.io/app:latest"]);
        for name in [
            "docker.io/library/app:v1",
            "other.io/app:latest",
            &image.id.to_string(),
            &format!("app@{}", image.id),
        ] {
            assert_eq!(store.resolve(name).as_ref(), Some(&both), "{name}");
            assert_eq!(store.resolve_local(name).as_ref(), Some(&both), "{name}");
        }
        assert_eq!(store.resolve("app:v2"), None);
        assert_eq!(store.module(&image.id).unwrap(), EMPTY);
    }
}

#[test]
fn retagging_removes_the_unreferenced_module() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    let old = store.load(EMPTY, "app").unwrap();
    let new = store.load(CUSTOM, "app").unwrap();
    assert_eq!(store.list(), [new]);
    assert!(matches!(store.module(&old.id), Err(ReadError::Absent(_))));
    assert_eq!(store.usage().inodes, 2, "one blob and the code cache's key");
}

#[test]
fn images_persist_across_restarts_and_processes() {
    let dir = tempfile::tempdir().unwrap();
    let first = Store::open(Some(dir.path())).unwrap();
    let second = Store::open(Some(dir.path())).unwrap();
    let image = first.load(EMPTY, "app").unwrap();
    assert_eq!(second.resolve("app"), Some(image));
    assert!(second.remove("app").unwrap());
    assert_eq!(first.list(), []);
    assert!(!first.remove("app").unwrap());
    first.load(CUSTOM, "app").unwrap();
    drop((first, second));
    assert_eq!(Store::open(Some(dir.path())).unwrap().list().len(), 1);
}

#[test]
fn built_in_images_cannot_be_removed_but_may_be_hidden() {
    let store = Store::open(None).unwrap();
    store.add_builtin("coracle.local/x", Builtin::new(EMPTY)).unwrap();
    let builtin = store.resolve("coracle.local/x:latest").unwrap();
    assert!(builtin.builtin);
    assert!(matches!(store.remove("coracle.local/x"), Err(RemoveError::Builtin(_))));
    let mine = store.load(CUSTOM, "coracle.local/x").unwrap();
    assert_eq!(store.resolve("coracle.local/x").unwrap().id, mine.id);
    assert!(store.remove("coracle.local/x").unwrap());
    assert_eq!(store.resolve("coracle.local/x").unwrap(), builtin);
}

#[test]
fn load_rejects_invalid_modules_and_names() {
    let store = Store::open(None).unwrap();
    assert!(matches!(store.load(b"#!/bin/sh", "a"), Err(LoadError::NotWasm { .. })));
    assert!(matches!(store.load(&EMPTY[..6], "a"), Err(LoadError::NotWasm { .. })));
    assert!(matches!(store.load(EMPTY, "A"), Err(LoadError::Name(_))));
    let digest = format!("a@{}", Digest::of(EMPTY));
    assert!(matches!(store.load(EMPTY, &digest), Err(LoadError::ByDigest(_))));
    assert_eq!(store.list(), []);
}

#[test]
fn removing_the_last_tag_removes_the_image() {
    let store = Store::open(None).unwrap();
    store.add_builtin("sample:v1", Builtin::new(EMPTY)).unwrap();
    let image = store.load(CUSTOM, "a:v1").unwrap();
    store.load(CUSTOM, "b:v1").unwrap();
    store.load(EMPTY, "mine:v1").unwrap();
    assert!(store.untag("a:v1").unwrap());
    assert!(!store.untag("a:v1").unwrap());
    assert_eq!(store.module(&image.id).unwrap(), CUSTOM);
    assert!(store.untag("b:v1").unwrap());
    assert!(store.module(&image.id).is_err());
    assert!(store.untag("mine:v1").unwrap(), "a user's tag on a built-in module can be removed");
    assert!(matches!(store.untag("sample:v1"), Err(RemoveError::Builtin(_))));
}

#[test]
fn starting_node_removes_only_unreferenced_blobs() {
    let dir = tempfile::tempdir().unwrap();
    let image = Store::open(Some(dir.path())).unwrap().load(EMPTY, "app").unwrap();
    let orphan = content::blob_path(dir.path(), &Digest::of(CUSTOM));
    fs::write(&orphan, CUSTOM).unwrap();
    crate::local::open_node_images(dir.path()).unwrap();
    assert!(!orphan.exists());
    assert!(content::blob_path(dir.path(), &image.id).exists());
}

#[test]
fn detects_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Some(dir.path())).unwrap();
    let image = store.load(EMPTY, "app").unwrap();
    let blob = dir.path().join("blobs/sha256").join(image.id.to_hex());
    fs::write(blob, CUSTOM).unwrap();
    assert!(matches!(store.module(&image.id), Err(ReadError::Corrupt(_))));
    assert_eq!(store.resolve("app"), None, "the image must be loaded again");
    store.load(EMPTY, "app").unwrap();
    for file in ["index.json", "index.json.bak", "VERSION", "index.json"] {
        fs::write(dir.path().join(file), "{").unwrap();
        assert!(Store::open(Some(dir.path())).unwrap().resolve("app").is_some(), "{file}");
    }
    for file in ["index.json", "index.json.bak"] {
        fs::write(dir.path().join(file), "").unwrap();
    }
    assert_eq!(Store::open(Some(dir.path())).unwrap().list(), []);
    fs::write(dir.path().join("VERSION"), r#"{"format":9,"oldest_reader":9}"#).unwrap();
    assert!(matches!(Store::open(Some(dir.path())), Err(OpenError::Newer { format: 9, .. })));
}

#[test]
fn rejects_older_format_without_modifying_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let text = r#"{"format":1,"oldest_reader":1}"#;
    fs::write(dir.path().join("VERSION"), text).unwrap();
    assert!(matches!(Store::open(Some(dir.path())), Err(OpenError::Older { format: 1, .. })));
    assert_eq!(fs::read_to_string(dir.path().join("VERSION")).unwrap(), text);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
#[cfg(target_os = "linux")]
fn a_blob_that_cannot_be_linked_is_copied_atomically() {
    let dir = tempfile::tempdir().unwrap();
    let blob = dir.path().join("blob");
    // This file can be opened, but reading it fails.
    assert!(content::install_blob(Path::new("/proc/self/mem"), &blob).is_err());
    assert!(!blob.exists());
    content::install_blob(Path::new("/proc/self/cmdline"), &blob).unwrap();
    assert_eq!(fs::read(blob).unwrap(), fs::read("/proc/self/cmdline").unwrap());
}
