//! Tests the WAL against a model, with power losses, write failures, wrap-around and growth.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Entry, LogId, Payload, Vote,
    wal::{HardState, Wal},
};
use crate::{
    backend::StorageBackend,
    command::{Command, Proposal},
    db::DatabaseSource,
    fault::Fault,
    kv::{Op, PutRequest, TxnRequest},
};

/// Storage that tracks unsynced writes separately.
#[derive(Debug, Clone, Default)]
struct FaultyStorage(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    now: Vec<u8>,
    synced: Vec<u8>,
    pending: Vec<(u64, Vec<u8>)>,
    /// The number of writes and syncs left before they start to fail.
    left: Option<u32>,
}

impl Inner {
    fn spend(&mut self) -> io::Result<()> {
        match &mut self.left {
            Some(0) => Err(io::Error::other("refused")),
            Some(n) => {
                *n -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

fn put(bytes: &mut [u8], at: u64, data: &[u8]) {
    bytes[at as usize..at as usize + data.len()].copy_from_slice(data);
}

impl StorageBackend for FaultyStorage {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        out.copy_from_slice(&self.0.lock().now[offset as usize..offset as usize + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.spend()?;
        inner.now.resize(len as usize, 0);
        inner.synced.resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let inner = &mut *self.0.lock();
        inner.spend()?;
        for (at, data) in inner.pending.drain(..) {
            put(&mut inner.synced, at, &data);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let inner = &mut *self.0.lock();
        inner.spend()?;
        put(&mut inner.now, offset, data);
        inner.pending.push((offset, data.to_vec()));
        Ok(())
    }
}

impl FaultyStorage {
    fn open(&self) -> Result<Wal, Fault> {
        Wal::open(DatabaseSource::Backend(Box::new(self.clone())))
    }

    /// Simulates a power loss: all, some or none of each unsynced write's sectors survive.
    fn crash(&self, rng: &mut SmallRng) {
        let inner = &mut *self.0.lock();
        for (at, data) in inner.pending.drain(..) {
            let mut from = 0;
            let whole = rng.random_bool(0.3);
            while from < data.len() {
                let to = (from + 512 - (at as usize + from) % 512).min(data.len());
                if whole || rng.random_bool(0.5) {
                    put(&mut inner.synced, at + from as u64, &data[from..to]);
                }
                from = to;
            }
        }
        inner.now = inner.synced.clone();
        inner.left = None;
    }
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let put = Op::Put(PutRequest::new("key", vec![term as u8; bytes]));
    let txn = TxnRequest { success: vec![put], ..TxnRequest::default() };
    Entry {
        log_id: LogId::new_term_index(term, index),
        payload: Payload::Normal(Proposal::new(Command::Txn(txn))),
    }
}

/// The expected contents of the file.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    marks: HardState,
    entries: Vec<(LogId, usize)>,
}

#[derive(Debug, Clone)]
enum Step {
    Entry(LogId, usize),
    Vote(Vote),
    Truncate(u64),
    Purge(LogId),
    Committed(LogId),
}

impl Model {
    fn next(&self) -> u64 {
        let after = |id: &LogId| id.index + 1;
        self.entries.last().map(|(id, _)| after(id)).or(self.marks.purged.as_ref().map(after)).unwrap_or(0)
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::Entry(id, bytes) => self.entries.push((*id, *bytes)),
            Step::Vote(vote) => self.marks.vote = Some(*vote),
            Step::Truncate(from) => self.entries.retain(|(id, _)| id.index < *from),
            Step::Purge(upto) => {
                self.entries.retain(|(id, _)| id.index > upto.index);
                self.marks.purged = Some(*upto);
            }
            Step::Committed(id) => self.marks.committed = Some(*id),
        }
    }

    /// Generates a valid sequence of steps for one commit.
    fn steps(&self, rng: &mut SmallRng, term: u64) -> Vec<Step> {
        let mut model = self.clone();
        let count = rng.random_range(1..8);
        let mut steps: Vec<Step> = Vec::new();
        for _ in 0..count {
            let next = model.next();
            let step = match rng.random_range(0..20) {
                0 => Step::Vote(Vote::new(term, 1)),
                1 if !model.entries.is_empty() => {
                    Step::Truncate(next - rng.random_range(0..model.entries.len().min(5) as u64 + 1))
                }
                2 | 3 if !model.entries.is_empty() => {
                    Step::Purge(model.entries[rng.random_range(0..model.entries.len())].0)
                }
                // A snapshot that is ahead of the log.
                4 if rng.random_bool(0.1) => Step::Purge(LogId::new_term_index(term, next + 5)),
                5 if next > 0 => Step::Committed(LogId::new_term_index(term, next - 1)),
                _ => {
                    let bytes = if rng.random_bool(0.02) { 100_000 } else { rng.random_range(0..3_000) };
                    Step::Entry(LogId::new_term_index(term, next), bytes)
                }
            };
            model.apply(&step);
            steps.push(step);
        }
        steps
    }
}

fn commit(wal: &mut Wal, steps: &[Step]) -> Result<(), Fault> {
    let mut batch = wal.batch();
    for step in steps {
        match step {
            Step::Entry(id, bytes) => batch.append_entry(&entry(*id.leader_id, id.index, *bytes)),
            Step::Vote(vote) => batch.save_vote(vote),
            Step::Truncate(from) => batch.truncate(*from),
            Step::Purge(upto) => batch.purge(upto),
            Step::Committed(id) => batch.save_committed(id),
        }
    }
    batch.commit()
}

fn held(wal: &Wal) -> Model {
    let (from, to) = {
        let index = wal.shared.index.read();
        (index.first, if index.positions.is_empty() { index.first } else { index.next() })
    };
    let entries = wal.shared.read(from, to).unwrap();
    let entries = entries.into_iter().map(|found| {
        let Payload::Normal(proposal) = &found.payload else { panic!("{found:?}") };
        let Command::Txn(txn) = proposal.command() else { panic!("{found:?}") };
        let [Op::Put(put)] = txn.success.as_slice() else { panic!("{found:?}") };
        assert!(put.value.iter().all(|byte| *byte == *found.log_id.leader_id as u8));
        (found.log_id, put.value.len())
    });
    Model { marks: wal.hard_state.clone(), entries: entries.collect() }
}

/// Runs one file through many commits, failures and power losses.
fn run_seed(seed: u64) {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let storage = FaultyStorage::default();
    let mut model = Model::default();
    for term in 1..12 {
        let mut wal = storage.open().unwrap();
        assert_eq!(held(&wal), model, "seed {seed}, start {term}");
        let mut doubt = Vec::new();
        for _ in 0..rng.random_range(1..60) {
            let steps = model.steps(rng, term);
            if rng.random_bool(0.1) {
                storage.0.lock().left = Some(rng.random_range(0..4));
            }
            let mut done = commit(&mut wal, &steps);
            if done.is_err() && rng.random_bool(0.7) {
                // The disk recovers, and the same commit is retried before any other.
                storage.0.lock().left = None;
                done = commit(&mut wal, &steps);
                assert!(done.is_ok(), "seed {seed}");
            }
            if done.is_err() {
                doubt = steps;
                break;
            }
            steps.iter().for_each(|step| model.apply(step));
        }
        assert_eq!(held(&wal), model, "seed {seed}, before the end of start {term}");
        if doubt.is_empty() && rng.random_bool(0.3) {
            storage.0.lock().left = None;
            wal.close();
        }
        storage.crash(rng);
        // A prefix of a failed commit may have survived.
        let found = held(&storage.open().unwrap());
        while found != model && !doubt.is_empty() {
            model.apply(&doubt.remove(0));
        }
        assert_eq!(found, model, "seed {seed}, after start {term}");
    }
}

#[test]
fn committed_data_survives_power_loss() {
    for seed in 0..300 {
        run_seed(seed);
    }
}

#[test]
fn ring_wraps_and_grows_only_when_full() {
    let storage = FaultyStorage::default();
    let mut wal = storage.open().unwrap();
    let length = storage.len().unwrap();
    for index in 0..2_000 {
        let mut steps = vec![Step::Entry(LogId::new_term_index(1, index), 1_000)];
        if index >= 20 {
            steps.push(Step::Purge(LogId::new_term_index(1, index - 20)));
        }
        commit(&mut wal, &steps).unwrap();
    }
    assert_eq!(storage.len().unwrap(), length, "2 MB of writes reuse a 128 KiB ring");
    assert_eq!(held(&wal).entries.len(), 20);
    for index in 2_000..3_000 {
        commit(&mut wal, &[Step::Entry(LogId::new_term_index(1, index), 1_000)]).unwrap();
    }
    assert!(storage.len().unwrap() > 1_000_000);
    let model = held(&wal);
    assert_eq!(model.entries.len(), 1_020);
    drop(wal);
    let mut wal = storage.open().unwrap();
    assert_eq!(held(&wal), model);
    commit(&mut wal, &[Step::Purge(LogId::new_term_index(1, 2_990))]).unwrap();
    let model = held(&wal);
    drop(wal);
    assert_eq!(held(&storage.open().unwrap()), model);
    assert_eq!(storage.len().unwrap(), length, "the file shrank to its original size");
}

#[test]
fn saves_a_discarded_tail_but_not_stale_data() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.wal");
    let open = || Wal::open(DatabaseSource::Unsynced(path.clone())).unwrap();
    let saved = |number: u32| std::fs::read(dir.path().join(format!("log.wal.discarded-{number}"))).ok();
    let entry = |index, bytes| Step::Entry(LogId::new_term_index(1, index), bytes);
    let overwrite = |at: u64, bytes: &[u8]| {
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, bytes, 8_192 + at).unwrap();
    };

    // The damage is in a payload, in a length, and in a whole record head.
    let mut wal = open();
    commit(&mut wal, &[entry(0, 100)]).unwrap();
    for (number, offset, damage) in [(1, 40, &b"damage"[..]), (2, 0, &[0xff; 4][..]), (3, 0, &[0; 16][..])] {
        let start = wal.head;
        commit(&mut wal, &[entry(1, 100)]).unwrap();
        drop(wal);
        overwrite(start + offset, damage);

        drop(open());
        wal = open();
        assert_eq!(held(&wal).entries.len(), 1);
        assert!(saved(number).unwrap()[offset as usize..].starts_with(damage));
        assert_eq!(saved(number + 1), None, "a tail is saved once");
    }

    // This stands for the records of an earlier lap, in a ring that has no unused space.
    let mut index = 1;
    while wal.head < 17 << 20 {
        let purge = Step::Purge(LogId::new_term_index(1, index - 1));
        commit(&mut wal, &[entry(index, 500_000), purge]).unwrap();
        index += 1;
    }
    overwrite(wal.head % (16 << 20), &[0xff; 1000]);
    commit(&mut wal, &[entry(index, 100)]).unwrap();
    drop(wal);
    drop(open());
    assert_eq!(saved(4), None);
}

#[test]
fn distinguishes_corruption_from_torn_commit() {
    let storage = FaultyStorage::default();
    let mut wal = storage.open().unwrap();
    for index in 0..10 {
        commit(&mut wal, &[Step::Entry(LogId::new_term_index(1, index), 100)]).unwrap();
    }
    let whole = storage.0.lock().now.clone();
    let open = |bytes: Vec<u8>| {
        let storage = FaultyStorage::default();
        storage.0.lock().now = bytes;
        storage.open().map(|wal| held(&wal).entries.len())
    };
    assert_eq!(open(whole.clone()).unwrap(), 10);
    let last = whole.iter().rposition(|byte| *byte != 0).unwrap();
    let mut torn = whole.clone();
    torn[last] ^= 1;
    assert_eq!(open(torn).unwrap(), 9, "the torn commit is discarded");
    // Corruption of any earlier commit is detected.
    let second = 8_192 + (last + 1 - 8_192) / 10;
    for at in [second + 10, second + 60, last - 200] {
        let mut corrupt = whole.clone();
        corrupt[at] ^= 1;
        assert!(open(corrupt).unwrap_err().to_string().contains("missing committed data"), "at {at}");
    }
    // Both headers.
    let mut corrupt = whole.clone();
    corrupt[4_096 + 20] ^= 1;
    assert!(open(corrupt).unwrap_err().to_string().contains("header"));
    assert!(open(whole[..9_000].to_vec()).unwrap_err().to_string().contains("shorter"));
    assert_eq!(open(vec![0; 5_000]).unwrap(), 0, "a partially created log opens as empty");
}
