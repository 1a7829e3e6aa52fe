//! Tests that compare the counters with real directories.

use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::path::PathBuf;

use coracle_file_broker::Location;
use coracle_util::disk_usage::DiskUsage;
use rustix::io::{Errno, Result};
use tempfile::TempDir;

use super::*;

const LIMIT: u64 = 1 << 20;

struct Fixture {
    _temp: TempDir,
    root: PathBuf,
    capacity_file: PathBuf,
    directory: File,
    parent: Quota,
    quota: VolumeQuota,
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap().join("volume");
        let capacity_file = root.with_file_name("capacity");
        fs::create_dir(&root).unwrap();
        fs::write(&capacity_file, LIMIT.to_string()).unwrap();
        let parent = Quota::default();
        let limit = VolumeLimit {
            root: root.clone(),
            capacity_file: Some(capacity_file.clone()),
            ..Default::default()
        };
        let quota = VolumeQuota::shared(limit, &parent);
        Self { _temp: temp, directory: File::open(&root).unwrap(), root, capacity_file, parent, quota }
    }

    fn create(&self, name: &str) -> OpenInode {
        let file = self.quota.create_file(&self.directory, name, 0o600).unwrap();
        self.quota.open(|| Ok(file)).unwrap()
    }

    fn write(&self, open: &OpenInode, offset: u64, length: u64) -> Result<()> {
        let file = open.file().as_fd();
        let mut write = |count| rustix::io::pwrite(file, &vec![1; count], offset).map(drop);
        self.quota.write(file, Some(offset), length as usize, &mut write)
    }

    #[track_caller]
    fn assert_exact(&self) {
        assert_eq!(self.parent.used(), DiskUsage::at(&self.root, u64::MAX).unwrap().bytes);
    }
}

#[test]
fn every_operation_keeps_the_count_exact() {
    let volume = Fixture::new();
    let Fixture { quota, directory, .. } = &volume;
    fs::write(volume.root.join("existing"), "measured").unwrap();
    volume.write(&volume.create("a"), 100, 5000).unwrap();
    volume.write(&volume.create("b"), 0, 300).unwrap();
    quota.create_directory(directory, "d", 0o700).unwrap();
    let below = File::open(volume.root.join("d")).unwrap();
    let steps: [&dyn Fn() -> Result<()>; 10] = [
        &|| quota.symlink("target", directory, "link"),
        &|| quota.hard_link(Location::entry(directory, "a"), &below, "a"),
        &|| quota.rename(directory, "a", &below, "a"),
        &|| quota.rename(directory, "b", directory, "a"),
        &|| quota.rename(directory, "a", &below, "a"),
        &|| quota.set_size(volume.create("sparse").file().as_fd(), 70_000),
        &|| quota.remove_file(&below, "a".as_ref()),
        &|| quota.remove_directory(directory, "d"),
        &|| quota.remove_file(directory, "link".as_ref()),
        &|| quota.remove_file(directory, "existing".as_ref()),
    ];
    for step in steps {
        step().unwrap();
        volume.assert_exact();
    }
    assert_eq!(quota.create_directory(directory, "sparse", 0o700), Err(Errno::EXIST));
    volume.assert_exact();
}

// Threat model: Files on a claim
#[test]
fn full_volume_accepts_overwrites_and_deletions_and_can_be_expanded() {
    let volume = Fixture::new();
    let file = volume.create("a");
    assert_eq!(volume.write(&file, 2 * LIMIT, 1), Err(Errno::NOSPC), "holes count");
    assert_eq!(volume.quota.set_size(file.file().as_fd(), LIMIT), Err(Errno::NOSPC));
    assert_eq!(volume.write(&file, 0, LIMIT), Err(Errno::NOSPC));
    assert_eq!(volume.parent.used(), LIMIT, "the part that fits is written");
    volume.assert_exact();
    volume.write(&file, 0, 1000).unwrap();
    assert_eq!(volume.quota.create_directory(&volume.directory, "d", 0o700), Err(Errno::NOSPC));

    fs::write(&volume.capacity_file, (2 * LIMIT).to_string()).unwrap();
    volume.write(&file, 0, LIMIT).unwrap();
    volume.quota.set_size(file.file().as_fd(), 0).unwrap();
    volume.assert_exact();
}

// Threat model: Number of files
#[test]
fn limit_bounds_the_number_of_files() {
    let volume = Fixture::new();
    let create =
        |number: &u64| volume.quota.create_file(&volume.directory, &number.to_string(), 0o600).is_ok();
    let created = (0..1000).take_while(create).count() as u64;
    assert!((200..=LIMIT / ENTRY_BYTES).contains(&created), "{created}");
}

// Threat model: Number of files
#[test]
fn unlinked_file_counts_until_it_is_closed() {
    let volume = Fixture::new();
    let first = volume.create("a");
    let second = volume.quota.open(|| Ok(File::open(volume.root.join("a")).unwrap())).unwrap();
    volume.quota.remove_file(&volume.directory, "a".as_ref()).unwrap();
    volume.write(&first, 0, LIMIT / 2).unwrap();
    drop(first);
    assert_eq!(volume.write(&volume.create("b"), 0, LIMIT / 2), Err(Errno::NOSPC));
    drop(second);
    volume.assert_exact();
}

#[test]
fn usage_counts_against_all_ancestors_until_the_quota_is_dropped() {
    let pod = Quota::default().child(Some(100));
    let first = pod.child(Some(80));
    let second = pod.child(None);
    assert_eq!(first.charge(81), Err(Errno::NOSPC));
    first.charge(70).unwrap();
    assert_eq!(second.charge(31), Err(Errno::NOSPC));
    assert_eq!(second.charge_up_to(50), 30);
    drop(first);
    assert_eq!((pod.used(), second.available(), second.limit()), (30, 70, Some(100)));
}

#[test]
fn claims_count_toward_the_namespace_after_their_pods_have_ended() {
    let temp = tempfile::tempdir().unwrap();
    let namespace = Quota::of_namespace("series-of-claims");
    let mount = |name: &str, namespace_bytes: u64| {
        let root = temp.path().canonicalize().unwrap().join(name);
        fs::create_dir(&root).unwrap();
        fs::write(root.join("file"), vec![1; LIMIT as usize]).unwrap();
        let limit = VolumeLimit { root, namespace_bytes: Some(namespace_bytes), ..Default::default() };
        let quota = VolumeQuota::shared(limit, &namespace);
        quota.current().unwrap();
        quota
    };
    let usage = || namespace.namespace_usage().unwrap() / LIMIT;

    drop([mount("first", 0), mount("second", 0)]);
    assert_eq!((namespace.used(), usage()), (0, 2));
    let _third = mount("third", 5 * LIMIT);
    assert_eq!(usage(), 5);
    // The other claims were deleted.
    let fourth = mount("fourth", 2 * LIMIT);
    assert_eq!(usage(), 2);
    drop(fourth);
    assert_eq!(usage(), 2);
}
