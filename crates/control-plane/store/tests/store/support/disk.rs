//! In-memory disks that simulate power loss. Unsynced writes are tracked separately, and a crash drops, keeps
//! or tears each of them, in any combination.
//!
//! Disks that share a [`Power`] fail at the same moment. A [`Disk`] is the medium and
//! outlives the store; a [`Handle`] is an open file on it, which is dead after the crash.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use coracle_store::StorageBackend;
use rand::{RngExt, rngs::SmallRng};

/// The unit of atomic writes.
pub(crate) const SECTOR: u64 = 512;

const ENOSPC: i32 = 28;
const EIO: i32 = 5;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The power supply of one machine's disks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Power {
    inner: Arc<Mutex<Supply>>,
}

#[derive(Debug, Default)]
struct Supply {
    is_off: bool,
    /// The boot count. Handles from an earlier boot are dead.
    starts: u64,
    /// The number of changes left before the power fails.
    left: Option<u64>,
}

impl Power {
    /// Cuts the power after `changes` more writes, truncations or syncs.
    pub(crate) fn off_after(&self, changes: u64) {
        lock(&self.inner).left = Some(changes);
    }

    /// Cuts the power now.
    pub(crate) fn off(&self) {
        lock(&self.inner).is_off = true;
    }

    pub(crate) fn is_off(&self) -> bool {
        lock(&self.inner).is_off
    }

    /// Restores the power. Crash the disks first.
    pub(crate) fn on(&self) {
        let mut supply = lock(&self.inner);
        *supply = Supply { starts: supply.starts + 1, ..Supply::default() };
    }

    fn check(&self, start: u64) -> io::Result<()> {
        let supply = lock(&self.inner);
        if supply.is_off || supply.starts != start { Err(gone()) } else { Ok(()) }
    }

    /// Counts one change, or fails if the power is due to be cut.
    fn spend(&self, start: u64) -> io::Result<()> {
        self.check(start)?;
        let mut supply = lock(&self.inner);
        if supply.left == Some(0) {
            supply.is_off = true;
            return Err(gone());
        }
        supply.left = supply.left.map(|left| left - 1);
        Ok(())
    }
}

fn gone() -> io::Error {
    io::Error::other("the power is off")
}

/// A fault of a powered disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DiskFault {
    #[default]
    None,
    /// The file cannot grow, but existing bytes can be overwritten.
    Full,
    /// All writes fail, as on a full copy-on-write file system.
    FullCopyOnWrite,
    /// Writes and syncs fail with EIO.
    Broken,
    /// Writes succeed, but syncs fail with EIO. The data stays dirty, so a later sync can persist it.
    SyncFails,
    /// Writes succeed, but syncs fail with EIO and mark half of the dirty data clean: it stays readable, but
    /// no later sync persists it.
    SyncLosesWrites,
}

impl DiskFault {
    /// All kinds.
    pub(crate) const ALL: [Self; 5] =
        [Self::Full, Self::FullCopyOnWrite, Self::Broken, Self::SyncFails, Self::SyncLosesWrites];
}

#[derive(Debug, Clone)]
enum Change {
    Data(u64, Vec<u8>),
    Length(u64),
}

#[derive(Debug, Default)]
struct Medium {
    /// The durable contents.
    synced: Vec<u8>,
    /// What a reader sees.
    now: Vec<u8>,
    /// The changes from `synced` to `now`.
    pending: Vec<Change>,
    fault: DiskFault,
}

/// A storage medium. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    power: Power,
    medium: Arc<Mutex<Medium>>,
}

impl Disk {
    pub(crate) fn new(power: &Power) -> Self {
        Self { power: power.clone(), medium: Arc::default() }
    }

    /// Opens a handle that is valid until the power fails.
    pub(crate) fn open(&self) -> Handle {
        Handle { disk: self.clone(), start: lock(&self.power.inner).starts }
    }

    pub(crate) fn set_fault(&self, fault: DiskFault) {
        lock(&self.medium).fault = fault;
    }

    pub(crate) fn has_fault(&self) -> bool {
        lock(&self.medium).fault != DiskFault::None
    }

    /// Applies a power loss to the unsynced writes, and clears any fault.
    pub(crate) fn crash(&self, rng: &mut SmallRng) {
        let mut medium = lock(&self.medium);
        let pending = std::mem::take(&mut medium.pending);
        let mode = CrashMode::draw(rng, pending.len());
        let length = surviving_length(&medium, &pending, mode, rng);
        let mut after = std::mem::take(&mut medium.synced);
        for (at, change) in pending.iter().enumerate() {
            if let Change::Data(offset, data) = change {
                mode.write(at, &mut after, *offset, data, rng);
            }
        }
        // Discard bytes beyond the surviving file length.
        after.resize(length, 0);
        *medium = Medium { now: after.clone(), synced: after, ..Medium::default() };
    }
}

/// How a crash treats unsynced writes.
#[derive(Clone, Copy)]
enum CrashMode {
    DropAll,
    KeepAll,
    /// Writes reached the disk in order, up to some point.
    UpTo(usize),
    /// Each write survives independently.
    Some,
    /// Each sector of each write survives independently.
    Torn,
}

impl CrashMode {
    fn draw(rng: &mut SmallRng, pending: usize) -> Self {
        match rng.random_range(0..8) {
            0 => Self::DropAll,
            1 => Self::KeepAll,
            2 => Self::UpTo(rng.random_range(0..=pending)),
            3 | 4 => Self::Some,
            _ => Self::Torn,
        }
    }

    fn keeps(self, at: usize, rng: &mut SmallRng) -> bool {
        match self {
            Self::DropAll => false,
            Self::KeepAll => true,
            Self::UpTo(end) => at < end,
            Self::Some | Self::Torn => rng.random_bool(0.5),
        }
    }

    fn write(self, at: usize, bytes: &mut Vec<u8>, offset: u64, data: &[u8], rng: &mut SmallRng) {
        if !matches!(self, Self::Torn) {
            if self.keeps(at, rng) {
                put(bytes, offset, data);
            }
            return;
        }
        let mut begin = 0;
        while begin < data.len() {
            let here = offset + begin as u64;
            let room = (SECTOR - here % SECTOR) as usize;
            let end = (begin + room).min(data.len());
            if rng.random_bool(0.5) {
                put(bytes, here, &data[begin..end]);
            }
            begin = end;
        }
    }
}

/// The length is one that the file had since the last sync.
fn surviving_length(medium: &Medium, pending: &[Change], mode: CrashMode, rng: &mut SmallRng) -> usize {
    let mut length = medium.synced.len() as u64;
    for (at, change) in pending.iter().enumerate() {
        if let Change::Length(new) = change
            && mode.keeps(at, rng)
        {
            length = *new;
        }
    }
    length as usize
}

fn put(bytes: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let begin = offset as usize;
    let end = offset as usize + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[begin..end].copy_from_slice(data);
}

/// An open handle to a disk.
#[derive(Debug)]
pub(crate) struct Handle {
    disk: Disk,
    start: u64,
}

impl Handle {
    fn medium(&self) -> MutexGuard<'_, Medium> {
        lock(&self.disk.medium)
    }
}

fn out_of_range() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "beyond the end of the disk")
}

impl StorageBackend for Handle {
    fn len(&self) -> io::Result<u64> {
        self.disk.power.check(self.start)?;
        Ok(self.medium().now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.disk.power.check(self.start)?;
        let medium = self.medium();
        let begin = offset as usize;
        out.copy_from_slice(medium.now.get(begin..begin + out.len()).ok_or_else(out_of_range)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.power.spend(self.start)?;
        let mut medium = self.medium();
        match medium.fault {
            DiskFault::Full | DiskFault::FullCopyOnWrite if len > medium.now.len() as u64 => {
                return Err(io::Error::from_raw_os_error(ENOSPC));
            }
            DiskFault::Broken => return Err(io::Error::from_raw_os_error(EIO)),
            _ => {}
        }
        medium.now.resize(len as usize, 0);
        medium.pending.push(Change::Length(len));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.power.spend(self.start)?;
        let mut medium = self.medium();
        if matches!(medium.fault, DiskFault::Broken | DiskFault::SyncFails) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let Medium { synced, pending, fault, .. } = &mut *medium;
        let forgets = *fault == DiskFault::SyncLosesWrites;
        for (at, change) in pending.drain(..).enumerate() {
            match change {
                Change::Data(..) if forgets && at % 2 == 0 => {}
                Change::Data(offset, data) => put(synced, offset, &data),
                Change::Length(len) => synced.resize(len as usize, 0),
            }
        }
        if forgets { Err(io::Error::from_raw_os_error(EIO)) } else { Ok(()) }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.disk.power.spend(self.start)?;
        let mut medium = self.medium();
        match medium.fault {
            DiskFault::FullCopyOnWrite => return Err(io::Error::from_raw_os_error(ENOSPC)),
            DiskFault::Broken => return Err(io::Error::from_raw_os_error(EIO)),
            DiskFault::None | DiskFault::Full | DiskFault::SyncFails | DiskFault::SyncLosesWrites => {}
        }
        let begin = offset as usize;
        medium.now.get_mut(begin..begin + data.len()).ok_or_else(out_of_range)?.copy_from_slice(data);
        medium.pending.push(Change::Data(offset, data.to_vec()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn written(seed: u64) -> Vec<u8> {
        let power = Power::default();
        let disk = Disk::new(&power);
        let handle = disk.open();
        handle.set_len(4 * SECTOR).unwrap();
        handle.write(0, &[1; 2 * SECTOR as usize]).unwrap();
        handle.sync_data().unwrap();
        handle.write(SECTOR, &[2; 2 * SECTOR as usize]).unwrap();
        handle.write(3 * SECTOR, &[3; SECTOR as usize]).unwrap();
        power.off();
        assert!(handle.sync_data().is_err());
        disk.crash(&mut SmallRng::seed_from_u64(seed));
        power.on();
        assert!(handle.len().is_err(), "a crash should invalidate open handles");
        let mut now = vec![0; 4 * SECTOR as usize];
        disk.open().read(0, &mut now).unwrap();
        now.chunks(SECTOR as usize)
            .map(|sector| {
                assert!(sector.iter().all(|byte| *byte == sector[0]), "sector writes should be atomic");
                sector[0]
            })
            .collect()
    }

    #[test]
    fn crash_preserves_synced_writes_and_may_tear_others() {
        let outcomes: std::collections::BTreeSet<Vec<u8>> = (0..200).map(written).collect();
        assert!(outcomes.iter().all(|sectors| sectors[0] == 1));
        assert!(outcomes.contains([1, 1, 0, 0].as_slice()), "all dropped");
        assert!(outcomes.contains([1, 2, 2, 3].as_slice()), "all kept");
        assert!(outcomes.contains([1, 1, 0, 3].as_slice()), "the first dropped");
        assert!(outcomes.contains([1, 2, 0, 0].as_slice()), "the first torn");
    }

    #[test]
    fn power_loss_during_commit() {
        let power = Power::default();
        let log = Disk::new(&power);
        let state = Disk::new(&power);
        let log = log.open();
        let state = state.open();
        log.set_len(SECTOR).unwrap();
        power.off_after(1);
        state.set_len(SECTOR).unwrap();
        assert!(log.write(0, &[1]).is_err());
        assert!(state.len().is_err(), "all disks should lose power together");
    }
}
