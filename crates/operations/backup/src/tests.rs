//! Round trips through real stores and directories, and corrupt archives.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use coracle_images::Digest;
use coracle_store::{Embedded, EmbeddedConfig, KeyRange, Kv as _, Op, PutRequest, RangeRequest, TxnRequest};
use coracle_util::datadir::{FORMAT, OLDEST_FORMAT};
use tokio::task::block_in_place;

use super::*;

const BLOB: &[u8] = b"a layer";

fn write(path: &Path, bytes: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

fn blob_path(dir: &Path, contents: &[u8]) -> std::path::PathBuf {
    dir.join(format::BLOBS_DIR).join(Digest::of(contents).to_hex())
}

/// Archives a server whose store refers to three blobs: one intact, one corrupt and one missing.
async fn archive() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("pki/ca.key"), b"key");
    write(&blob_path(dir.path(), BLOB), BLOB);
    write(&blob_path(dir.path(), b"corrupt"), b"flipped");
    write(&blob_path(dir.path(), b"garbage"), b"garbage");
    let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let link = |blob| format!("{}app@{}", coracle_registry::LINK_PREFIX, Digest::of(blob));
    let success =
        [BLOB, b"corrupt", b"missing"].map(|blob| Op::Put(PutRequest::new(link(blob), "{}"))).to_vec();
    store.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    let keys = KeyFiles::read(dir.path()).unwrap();
    let snapshot = store.snapshot().await.unwrap();
    let mut bytes = Vec::new();
    block_in_place(|| Contents::new(dir.path(), keys, Some(snapshot)).unwrap().write(&mut bytes)).unwrap();
    bytes
}

fn verify(bytes: &[u8], identities: &Identities) -> Result<Summary, Error> {
    Archive::new(bytes, bytes.len() as u64, identities)?.verify()
}

fn restore(bytes: &[u8], dir: &Path, force: bool) -> Result<Restored, Error> {
    let options = RestoreOptions { force };
    Archive::new(bytes, bytes.len() as u64, &Identities::default())?.restore(dir, options)
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_keys_store_and_intact_blobs() {
    let dir = tempfile::tempdir().unwrap();
    let Restored { summary, replaced, .. } = restore(&archive().await, dir.path(), false).unwrap();
    assert_eq!((summary.blobs, summary.missing_blobs, replaced), (1, 2, None));
    assert_eq!(
        names(dir.path()),
        [&format!("FORMAT-{FORMAT}"), "RESTORED", "VERSION", "pki", "registry", "store"]
    );
    assert_eq!(fs::read(blob_path(dir.path(), BLOB)).unwrap(), BLOB);
    assert_eq!(dir.path().join("pki/ca.key").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let store = Embedded::open(EmbeddedConfig::new(dir.path().join("store"))).await.unwrap();
    let found = store.range(RangeRequest::new(KeyRange::prefix("/"))).await.unwrap();
    assert_eq!(found.kvs.len(), 3);
    assert!(
        found.revision > jiff::Timestamp::now().as_microsecond() - 600_000_000,
        "exceeds earlier restores"
    );
}

// Threat model: Cluster backups
#[tokio::test(flavor = "multi_thread")]
async fn rejects_any_flipped_bit_or_truncation() {
    let bytes = archive().await;
    let identities = Identities::default();
    verify(&bytes, &identities).unwrap();
    for at in (0..bytes.len()).step_by(7).chain([bytes.len() - 1]) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(verify(&flipped, &identities).is_err(), "flipped at {at}");
        assert!(verify(&bytes[..at], &identities).is_err(), "truncated at {at}");
    }
    assert!(verify(&[&bytes[..], &[0]].concat(), &identities).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_existing_data_aside_only_for_a_valid_archive_with_force() {
    let bytes = archive().await;
    let dir = tempfile::tempdir().unwrap();
    for file in ["server-2/store/old", "server.json", "node-1/volume", "pki/ca.key", "store/old"] {
        write(&dir.path().join(file), b"old");
    }
    let before = names(dir.path());
    assert!(matches!(restore(&bytes, dir.path(), false), Err(Error::NotEmpty(..))));
    assert!(matches!(restore(&bytes[..bytes.len() - 1], dir.path(), true), Err(Error::Corrupt(_))));
    assert_eq!(names(dir.path()), before);
    assert_eq!(fs::read(dir.path().join("pki/ca.key")).unwrap(), b"old");

    let replaced = restore(&bytes, dir.path(), true).unwrap().replaced.unwrap();
    assert_eq!(names(&replaced), ["pki", "server-2", "server.json", "store"]);
    assert_eq!(fs::read(dir.path().join("pki/ca.key")).unwrap(), b"key");
    assert!(dir.path().join("node-1/volume").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_blocks_startup_until_repeated() {
    let dir = tempfile::tempdir().unwrap();
    for file in ["RESTORING", "restore.tmp/pki/ca.key", "store/new"] {
        write(&dir.path().join(file), b"");
    }
    assert!(matches!(check_not_restoring(dir.path()), Err(Error::Interrupted(..))));
    restore(&archive().await, dir.path(), false).unwrap();
    check_not_restoring(dir.path()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_a_bare_snapshot_and_retains_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let snapshot = store.snapshot().await.unwrap();
    let mut bytes = Vec::new();
    block_in_place(|| snapshot.into_reader().read_to_end(&mut bytes)).unwrap();
    write(&dir.path().join("pki/ca.key"), b"key");
    assert_eq!(restore(&bytes, dir.path(), false).unwrap().summary.header, None);
    assert_eq!(names(dir.path()), ["RESTORED", "pki", "store"]);
}

#[test]
fn rejects_other_formats() {
    for number in [OLDEST_FORMAT - 1, FORMAT + 1] {
        let header = Header { format: number, version: String::new(), created: jiff::Timestamp::UNIX_EPOCH };
        let mut bytes = Vec::new();
        let dir = tempfile::tempdir().unwrap();
        format::Writer::new(&mut bytes, &header).unwrap();
        let restored = restore(&bytes, dir.path(), false);
        assert!(matches!(restored, Err(Error::UnsupportedFormat(found, _)) if found == number));
        assert!(names(dir.path()).is_empty());
    }
}

#[test]
fn rejects_entries_outside_the_server_data() {
    let header = Header { format: FORMAT, version: String::new(), created: jiff::Timestamp::UNIX_EPOCH };
    for (name, error) in [(&b"releases/bin"[..], "unexpected entry"), (b"pki/../../x", "unexpected entry")] {
        let mut bytes = Vec::new();
        format::Writer::new(&mut bytes, &header).unwrap();
        let mut entry = tar::Header::new_ustar();
        entry.as_old_mut().name[..name.len()].copy_from_slice(name);
        entry.set_size(0);
        entry.set_cksum();
        bytes.extend(entry.as_bytes());
        let dir = tempfile::tempdir().unwrap();
        assert!(restore(&bytes, dir.path(), false).unwrap_err().to_string().contains(error));
        assert!(names(dir.path()).is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[expect(deprecated, reason = "age-keygen generates X25519 keys by default")]
async fn encrypted_archive_requires_a_matching_identity() {
    let dir = tempfile::tempdir().unwrap();
    let plain = archive().await;
    let [key, other] = [(); 2].map(|()| age::x25519::Identity::generate());
    let identities = |key: &age::x25519::Identity| {
        write(&dir.path().join("key"), key.to_string().expose_secret().as_bytes());
        Identities::read(&dir.path().join("key")).unwrap()
    };
    let recipient = key.to_public().to_string().parse().unwrap();
    let destination = Destination::new(Location::Local(dir.path().into()), vec![recipient]).unwrap();
    let mut new = destination.join("a").create(0).unwrap();
    new.write_all(&plain).unwrap();
    assert!(destination.location().list().unwrap().is_empty());
    new.commit().unwrap();

    let bytes = fs::read(dir.path().join("a.tar.age")).unwrap();
    assert_eq!(verify(&bytes, &identities(&key)).unwrap().blobs, 1);
    assert!(verify(&bytes[..bytes.len() - 1], &identities(&key)).is_err());
    assert!(matches!(verify(&bytes, &identities(&other)), Err(Error::WrongIdentity)));
    assert!(matches!(verify(&bytes, &Identities::default()), Err(Error::IdentityRequired(_))));
}

// Threat model: Cluster backups
#[test]
fn destination_protects_keys_and_disk_space() {
    let unencrypted = |location: &str| Destination::new(location.parse()?, Vec::new());
    assert!(matches!(unencrypted("s3://bucket/path"), Err(Error::RecipientRequired(_))));
    assert!(matches!(unencrypted("gs://bucket"), Err(Error::Location(_))));

    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join(".coracle-backup-killed"), b"partial");
    let destination = unencrypted(dir.path().to_str().unwrap()).unwrap().join("a");
    assert!(matches!(destination.create(u64::MAX), Err(Error::NoSpace { .. })));
    assert!(names(dir.path()).is_empty());
}

#[test]
fn includes_external_key_only_while_it_is_configured() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let key = dir.path().join("custom.yaml");
    write(&data.join("pki/ca.key"), b"key");
    write(&key, b"custom");
    let without = KeyFiles::read(&data).unwrap();
    link_external_key(&data, "custom", Some(&key)).unwrap();
    let mut bytes = Vec::new();
    Contents::new(&data, KeyFiles::read(&data).unwrap(), None).unwrap().write(&mut bytes).unwrap();
    link_external_key(&data, "custom", None).unwrap();
    assert!(KeyFiles::read(&data).unwrap() == without);

    let new = dir.path().join("new");
    assert_eq!(restore(&bytes, &new, false).unwrap().summary.store, None);
    let restored = new.join("external-keys/custom");
    for flag in [None, Some(&*restored)] {
        link_external_key(&new, "custom", flag).unwrap();
        assert_eq!(fs::read(&restored).unwrap(), b"custom");
    }
}
