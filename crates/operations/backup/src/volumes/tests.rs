//! Tests the storage of volume backups in a directory.

use flate2::write::GzEncoder;
use tempfile::TempDir;

use super::*;

fn store(dir: &TempDir, server: &str) -> VolumeStore {
    VolumeStore::new(Destination::new(Location::Local(dir.path().into()), Vec::new()).unwrap(), server, 1)
}

fn id() -> ClaimId {
    ClaimId {
        cluster: "c".into(),
        namespace: "n".into(),
        namespace_uid: "1".into(),
        claim: "data".into(),
        generation: None,
    }
}

fn day(number: i64) -> Timestamp {
    Timestamp::from_millisecond(number * 86_400_000 + 120).unwrap()
}

/// Stores an archive without its last `missing` bytes.
fn save(store: &VolumeStore, kind: Kind, number: i64, missing: usize) -> Result<VolumeBackup, Error> {
    let id = id();
    let archive = GzEncoder::new(Vec::new(), Default::default()).finish().unwrap();
    let mut backup = store.create(&id, kind, day(number), None)?;
    backup.append(&archive[..archive.len().saturating_sub(missing)])?;
    backup.commit()
}

fn times(store: &VolumeStore, id: &ClaimId) -> Vec<Timestamp> {
    id.backups_in(store.location()).unwrap().iter().map(|backup| backup.time).collect()
}

#[test]
fn only_a_complete_backup_of_the_same_series_replaces_another() {
    let dir = tempfile::tempdir().unwrap();
    let own = store(&dir, "s");
    let other = store(&dir, "s-2");
    save(&other, Kind::Manual, 1, 0).unwrap();
    save(&own, Kind::Scheduled, 2, 0).unwrap();
    save(&own, Kind::Manual, 3, 0).unwrap();
    assert_eq!(save(&own, Kind::Manual, 4, 0).unwrap().name, "19700105T000000.120Z-manual-s.tar.gz");
    for missing in [1, 8, 9, usize::MAX] {
        assert!(matches!(save(&own, Kind::Scheduled, 5, missing), Err(Error::Corrupt(_))), "{missing}");
    }
    assert_eq!(times(&own, &id()), [4, 2, 1].map(day));
}

#[test]
fn only_an_intact_copy_becomes_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    let id = id();
    assert_eq!(store.manifest(&id).unwrap(), None);
    let first = save(&store, Kind::Scheduled, 1, 0).unwrap();
    let original = store.manifest(&id).unwrap().unwrap();
    assert_eq!(original.content_digest, hex::encode(Sha256::digest(b"")));
    let file = std::fs::read(dir.path().join("volumes/c/n_1/data").join(&first.name)).unwrap();
    let copy = |bytes: &[u8]| -> Result<VolumeBackup, Error> {
        let mut backup = store.create(&id, Kind::Scheduled, day(2), Some(original.clone()))?;
        backup.append(bytes)?;
        backup.commit()
    };

    assert!(matches!(copy(&file[1..]), Err(Error::Corrupt(_))));
    assert_eq!(times(&store, &id), [day(1)]);
    let name = copy(&file).unwrap().name;
    assert_eq!(times(&store, &id), [day(2)]);
    assert_eq!(store.manifest(&id).unwrap(), Some(Manifest { name, ..original }));
}

#[test]
fn a_backup_for_other_keys_is_not_copied() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    save(&store, Kind::Scheduled, 1, 0).unwrap();
    let mut manifest = store.manifest(&id()).unwrap().unwrap();
    assert!(store.can_copy(&manifest));
    manifest.recipients.insert("age1other".to_owned());
    assert!(!store.can_copy(&manifest));
}

// Threat model: Deleted data
#[test]
fn recreated_namespace_has_no_backups() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    save(&store, Kind::Manual, 1, 0).unwrap();
    assert!(times(&store, &ClaimId { namespace_uid: "2".into(), ..id() }).is_empty());
}

#[test]
fn new_generation_has_no_backups_and_expires_separately() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    save(&store, Kind::Manual, 1, 0).unwrap();
    let later = ClaimId { generation: Some(7), ..id() };
    assert!(times(&store, &later).is_empty());

    let mut backup = store.create(&later, Kind::Manual, day(2), None).unwrap();
    backup.append(&GzEncoder::new(Vec::new(), Default::default()).finish().unwrap()).unwrap();
    backup.commit().unwrap();
    assert_eq!(times(&store, &id()), [day(1)]);
    for number in [3, 34] {
        store.expire(&id(), false, day(number)).unwrap();
    }
    assert_eq!(ClaimId::all_in(store.location()).unwrap(), [later]);
}

#[test]
fn backups_expire_once_their_claim_has_been_missing_for_30_days() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    save(&store, Kind::Manual, 1, 0).unwrap();
    for (number, exists) in [(100, false), (101, true), (200, false), (229, false)] {
        store.expire(&id(), exists, day(number)).unwrap();
        assert_eq!(times(&store, &id()), [day(1)], "day {number}");
    }
    assert_eq!(ClaimId::all_in(store.location()).unwrap(), [id()]);
    store.expire(&id(), false, day(231)).unwrap();
    assert!(ClaimId::all_in(store.location()).unwrap().is_empty());
}

// Threat model: Volume backups in a directory
#[test]
fn namespace_cannot_use_more_space_than_remains_free() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    let id = id();
    let stored = save(&store, Kind::Scheduled, 1, 0).unwrap();
    let mut backup = store.create(&id, Kind::Manual, day(2), None).unwrap();
    let manifest = serde_json::to_vec(&store.manifest(&id).unwrap()).unwrap();
    assert_eq!(backup.namespace_bytes, stored.bytes + manifest.len() as u64);
    backup.namespace_bytes = 1 << 62;
    assert!(matches!(backup.append(b"x"), Err(Error::NoSpace { .. })));
}
