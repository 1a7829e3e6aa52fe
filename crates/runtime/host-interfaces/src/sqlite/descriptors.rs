//! Charges for the descriptors of closed connections, and tracks which files are under maintenance.
//!
//! Closing a descriptor would release all POSIX locks on its file, so SQLite keeps it while another connection holds a
//! lock, and reuses it for the next connection. Its charge therefore lasts until the file's last connection closes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};

use coracle_file_broker::{self as broker, Location, Open};
use coracle_util::budget::{Reservation, Resource};
use parking_lot::Mutex;

/// What the connections to one file share.
#[derive(Default)]
struct SharedState {
    charges: Mutex<Vec<Reservation>>,
    /// Each maintenance connection holds a clone.
    maintenance: Arc<()>,
    /// Each guest connection in a transaction holds a clone. The lock ensures that a new transaction is either
    /// rejected or visible to a maintenance connection.
    transactions: Mutex<Arc<()>>,
}

/// The state of each open database, by device and inode.
static FILES: Mutex<BTreeMap<(u64, u64), Weak<SharedState>>> = Mutex::new(BTreeMap::new());

/// The charge for one connection's descriptors.
pub(super) struct Descriptors {
    charge: Reservation,
    shared: Arc<SharedState>,
    _maintenance: Option<Arc<()>>,
    transaction: Option<Arc<()>>,
}

impl Descriptors {
    /// Registers a connection that has opened the database at `path`, which is in `directory`.
    pub(super) fn new(path: &Path, directory: &File, charge: Reservation) -> io::Result<Self> {
        let metadata = metadata(path, directory)?;
        let mut files = FILES.lock();
        files.retain(|_, shared| shared.strong_count() > 0);
        let entry = files.entry((metadata.dev(), metadata.ino())).or_default();
        let shared = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&shared);
        shared.charges.lock().pop();
        Ok(Self { charge, shared, _maintenance: None, transaction: None })
    }

    /// Marks the file as under maintenance until this connection closes.
    pub(super) fn begin_maintenance(&mut self) {
        self._maintenance = Some(Arc::clone(&self.shared.maintenance));
    }

    /// Records whether a guest's connection is in a transaction. Returns `false` for a new one during maintenance.
    pub(super) fn admit(&mut self, is_in_transaction: bool) -> bool {
        if !is_in_transaction {
            self.transaction = None;
        } else if self.transaction.is_none() {
            let transactions = self.shared.transactions.lock();
            if self.is_under_maintenance() {
                return false;
            }
            self.transaction = Some(Arc::clone(&transactions));
        }
        true
    }

    pub(super) fn has_transactions(&self) -> bool {
        Arc::strong_count(&self.shared.transactions.lock()) > 1
    }

    pub(super) fn is_under_maintenance(&self) -> bool {
        Arc::strong_count(&self.shared.maintenance) > 1
    }
}

/// Describes the database at `path`, which is in `directory`, without releasing its locks.
pub(super) fn metadata(path: &Path, directory: &File) -> io::Result<std::fs::Metadata> {
    match path.file_name() {
        Some(name) if broker::is_connected() => {
            broker::open(Location::entry(directory, name), Open::Inspect)?.metadata()
        }
        // On macOS, inspecting the file through a descriptor would release its locks.
        _ => path.metadata(),
    }
}

impl Drop for Descriptors {
    fn drop(&mut self) {
        let empty = self.charge.budget().empty(Resource::Descriptors);
        let mut charge = std::mem::replace(&mut self.charge, empty);
        charge.shrink(charge.amount().saturating_sub(1));
        self.shared.charges.lock().push(charge);
    }
}
