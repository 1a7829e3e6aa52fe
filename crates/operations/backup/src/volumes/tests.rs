//! Tests the storage of volume backups in a directory.

use flate2::write::GzEncoder;
use tempfile::TempDir;

use super::*;

fn store(dir: &TempDir, server: &str) -> VolumeStore {
    VolumeStore::new(Destination::new(Location::Local(dir.path().into()), Vec::new()).unwrap(), server, 1)
}

fn id() -> ClaimId {
    ClaimId { cluster: "c".into(), namespace: "n".into(), namespace_uid: "1".into(), claim: "data".into() }
}

fn day(number: i64) -> Timestamp {
    Timestamp::from_millisecond(number * 86_400_000 + 120).unwrap()
}

/// Stores an archive without its last `missing` bytes.
fn save(store: &VolumeStore, kind: Kind, number: i64, missing: usize) -> Result<VolumeBackup, Error> {
    let id = id();
    let archive = GzEncoder::new(Vec::new(), Default::default()).finish().unwrap();
    let mut backup = store.create(&id, kind, day(number))?;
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
fn recreated_namespace_has_no_backups() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    save(&store, Kind::Manual, 1, 0).unwrap();
    assert!(times(&store, &ClaimId { namespace_uid: "2".into(), ..id() }).is_empty());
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

#[test]
fn namespace_cannot_use_more_space_than_remains_free() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir, "s");
    let id = id();
    let stored = save(&store, Kind::Scheduled, 1, 0).unwrap();
    let mut backup = store.create(&id, Kind::Manual, day(2)).unwrap();
    assert_eq!(backup.namespace_bytes, stored.bytes);
    backup.namespace_bytes = 1 << 62;
    assert!(matches!(backup.append(b"x"), Err(Error::NoSpace { .. })));
}
