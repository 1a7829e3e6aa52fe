//! Tests the log with corrupt files, full and read-only disks, and concurrent writers.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use coracle_file_quota::{Quota, VolumeLimit, VolumeQuota};
use coracle_local_migration::format2::outbox::Database as _;

use super::segment::Segment;
use super::*;
use crate::files::PrivateFile;
use crate::testing::FakeContainer;

/// The size of each record.
const SIZE: usize = 1024;

fn record(number: u64) -> Record {
    Record { topic: "t".to_owned(), payload: vec![b'x'; SIZE - 29].into(), stored_at: number }
}

fn try_open(root: &Path, quota: VolumeQuota) -> io::Result<Log> {
    let file = PrivateFile { path: root.join("q"), directory: File::open(root)?, quota };
    Log::open(Directory::new(file)?.0, &Budget::default())
}

fn open(root: &Path) -> Log {
    try_open(root, VolumeQuota::default()).unwrap()
}

fn fill(log: &mut Log, count: u64) {
    let records: Vec<_> = (0..count).map(record).collect();
    records.chunks(64).for_each(|group| log.append(group, &Budget::default()).unwrap());
}

/// Removes the selected records, and returns their numbers.
fn drain(log: &mut Log, select: fn(u64) -> bool) -> Vec<u64> {
    let budget = Budget::default();
    let mut numbers = Vec::new();
    let mut position = Position::default();
    loop {
        let batch = log.read(position, 16, &|record| select(record.stored_at), &budget).unwrap();
        let is_end = batch.records.is_empty();
        numbers.extend(batch.records.iter().map(|record| record.stored_at));
        position = batch.end;
        log.remove(batch, &budget).unwrap();
        log.reclaim(position, &budget);
        if is_end {
            return numbers;
        }
    }
}

fn segment(root: &Path, number: u64) -> PathBuf {
    root.join(format!("q.queue1-{number:010}"))
}

fn disk_bytes(root: &Path) -> usize {
    fs::read_dir(root).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len() as usize).sum()
}

#[test]
fn corruption_loses_only_the_affected_messages() {
    for is_open in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let mut log = open(root.path());
        fill(&mut log, 300);
        let file = |number| File::options().write(true).open(segment(root.path(), number)).unwrap();
        file(0).write_all_at(&[0; 4 * SIZE], 4 * SIZE as u64).unwrap();
        file(1).set_len(44 * SIZE as u64 - 1).unwrap();
        if !is_open {
            drop(log);
            log = open(root.path());
        }

        let mut found = drain(&mut log, |_| true);
        log.append(&[record(300)], &Budget::default()).unwrap();
        found.extend(drain(&mut log, |_| true));
        assert_eq!(found, (0..4).chain(8..299).chain([300]).collect::<Vec<_>>());
        let corrupt_bytes = 5 * SIZE as u64 - u64::from(!is_open);
        assert_eq!(log.stats(), Stats { corrupt_bytes, ..Stats::default() });

        drop(log);
        assert_eq!(open(root.path()).stats(), Stats::default(), "corruption is reported once");
    }
}

#[test]
fn unreadable_segment_is_reported_once_and_delivered_if_it_recovers() {
    let root = tempfile::tempdir().unwrap();
    fill(&mut open(root.path()), 4);
    let path = segment(root.path(), 0);
    let content = fs::read(&path).unwrap();
    fs::write(&path, vec![0; content.len()]).unwrap();

    let file = PrivateFile {
        path: root.path().join("q"),
        directory: File::open(root.path()).unwrap(),
        quota: VolumeQuota::default(),
    };
    let (mut directory, _) = Directory::new(file).unwrap();
    let mut unreadable = Segment::open(&directory, 0, &Budget::default()).unwrap();
    assert_eq!(unreadable.corrupt_bytes, 4 * SIZE);
    // A bad block reads as zeros, and also sets this.
    unreadable.is_retained = true;
    unreadable.mark_reported(&mut directory);
    drop(directory);
    assert_eq!(open(root.path()).stats(), Stats::default());

    fs::write(&path, content).unwrap();
    assert_eq!(drain(&mut open(root.path()), |_| true), [0, 1, 2, 3]);
}

#[test]
fn skipped_messages_survive_a_restart_without_occupying_whole_segments() {
    let root = tempfile::tempdir().unwrap();
    let mut log = open(root.path());
    fill(&mut log, 800);
    assert_eq!(drain(&mut log, |number| number % 200 != 9).len(), 796);
    assert_eq!(disk_bytes(root.path()), (4 + 32) * SIZE);
    assert_eq!(
        try_open(root.path(), VolumeQuota::default()).err().unwrap().kind(),
        io::ErrorKind::ResourceBusy
    );

    drop(log);
    let mut log = open(root.path());
    assert_eq!(log.stats(), Stats { messages: 4, bytes: 4 * SIZE as u64, oldest: Some(9), corrupt_bytes: 0 });
    assert_eq!(drain(&mut log, |_| true), [9, 209, 409, 609]);
}

#[test]
fn full_volume_rejects_messages_until_others_are_delivered() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path().canonicalize().unwrap();
    let limit = VolumeLimit { root: root.clone(), bytes: Some(40_000), ..VolumeLimit::default() };
    let quota = VolumeQuota::shared(limit, &Quota::default());
    for _ in 0..2 {
        let mut log = try_open(&root, quota.clone()).unwrap();
        let mut append = |number: &u64| log.append(&[record(*number)], &Budget::default()).is_ok();
        let accepted: Vec<u64> = (0..100).filter(|number| append(number)).collect();
        assert!((10..40).contains(&accepted.len()), "{accepted:?}");

        drop(log);
        let mut log = try_open(&root, quota.clone()).unwrap();
        assert_eq!(drain(&mut log, |_| true), accepted);
        assert_eq!(log.stats(), Stats::default());
    }
}

#[test]
fn read_only_log_rejects_messages_and_delivers_each_stored_one_once() {
    let root = tempfile::tempdir().unwrap();
    fill(&mut open(root.path()), 300);
    let set_mode = |mode| {
        let files = fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().path());
        for path in files.chain([root.path().to_owned()]) {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    set_mode(0o500);
    if File::create(root.path().join("probe")).is_ok() {
        // Permissions do not apply to root.
        return;
    }

    let mut log = open(root.path());
    assert!(log.append(&[record(300)], &Budget::default()).is_err());
    assert_eq!(drain(&mut log, |number| number != 5).len(), 299);
    assert_eq!(drain(&mut log, |_| true), [5]);
    assert_eq!(log.stats(), Stats::default());

    set_mode(0o700);
    log.append(&[record(300)], &Budget::default()).unwrap();
    assert_eq!(drain(&mut log, |_| true), [300]);
}

#[tokio::test]
async fn waiting_messages_of_all_containers_are_committed_together() {
    let container: Arc<dyn Container> = FakeContainer::new("");
    let queues = [Queue::open(&container, "/q").await.unwrap(), Queue::open(&container, "/q").await.unwrap()];
    let mut log = queues[0].shared.log.lock().await;
    let push = |number: u64| queues[number as usize % 2].push(record(number), 4 * SIZE as u64);
    let mut pushes = Box::pin(futures::future::join_all((0..5).map(push)));
    assert!(futures::poll!(&mut pushes).is_pending());

    queues[0].shared.commit(log.as_mut().unwrap(), container.budget());
    let results = pushes.await;
    assert!(matches!(results[..], [Ok(()), Ok(()), Ok(()), Ok(()), Err(PushError::Full)]), "{results:?}");
    assert_eq!(drain(log.as_mut().unwrap(), |_| true), [0, 1, 2, 3]);
}

/// Removes all messages of a queue, and returns the first letters of their topics.
async fn drain_topics(queue: &Queue) -> String {
    let mut topics = String::new();
    let mut position = Position::default();
    loop {
        let batch = queue.read(position, 2, |_| true).await.unwrap();
        if batch.records.is_empty() {
            return topics;
        }
        topics.extend(batch.records.iter().map(|record| &record.topic[..1]));
        position = batch.end;
        queue.remove(batch, position).await.unwrap();
    }
}

#[tokio::test]
async fn outbox_starts_with_the_messages_of_an_earlier_version() {
    let with_topic = |topic: &str| Record { topic: topic.to_owned(), ..record(0) };
    for has_log in [false, true] {
        let fake = FakeContainer::new("");
        let container: Arc<dyn Container> = Arc::clone(&fake) as _;
        if has_log {
            let queue = Queue::open(&container, "/q").await.unwrap();
            queue.push(with_topic("c"), u64::MAX).await.unwrap();
        }
        let path = fake.root().join("q.sqlite");
        let database = PrivateDatabase { container: Arc::clone(&container), path: "/q".to_owned() };
        for sql in [
            "CREATE TABLE messages_v1 (position INTEGER PRIMARY KEY AUTOINCREMENT, size, topic, payload)",
            "INSERT INTO messages_v1 VALUES (34, 34, 'a', x'01'), (67, 33, 'b', x'')",
        ] {
            database.execute(sql, Vec::new()).await.unwrap();
        }

        let queue = Queue::open_outbox(&container, "/q").await.unwrap();
        assert!(matches!(queue.push(with_topic("x"), SIZE as u64).await, Err(PushError::Full)));
        queue.push(with_topic("d"), u64::MAX).await.unwrap();
        assert_eq!(segment(fake.root(), 0).exists(), has_log);

        let expected = if has_log { "abcd" } else { "abd" };
        assert_eq!(queue.stats().messages, expected.len() as u64);
        assert_eq!(drain_topics(&queue).await, expected);
        assert!(!path.exists() && !fake.root().join("q.sqlite-journal").exists());

        queue.push(with_topic("e"), u64::MAX).await.unwrap();
        assert_eq!(drain_topics(&queue).await, "e");
    }
}

#[tokio::test]
async fn corrupt_outbox_of_an_earlier_version_is_reported_and_retained() {
    let fake = FakeContainer::new("");
    let container: Arc<dyn Container> = Arc::clone(&fake) as _;
    let path = fake.root().join("q.sqlite");
    fs::write(&path, [b'x'; 4096]).unwrap();

    let queue = Queue::open_outbox(&container, "/q").await.unwrap();
    queue.push(record(0), u64::MAX).await.unwrap();
    assert_eq!(drain_topics(&queue).await, "t");
    assert!(fake.last_line.borrow().contains("not a database") && path.exists());
}
