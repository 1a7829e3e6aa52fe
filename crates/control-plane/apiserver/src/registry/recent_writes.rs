//! A cache of recently written objects, already parsed.
//!
//! A pod is bound right after creation, and its status is updated soon after. Each update starts from the
//! previous result, and parsing that again would dominate its cost. Entries are keyed by revision, so they
//! cannot be stale.

use std::collections::VecDeque;

use coracle_api::meta;
use parking_lot::Mutex;

use crate::registry::kind_settings::KindSettings;
use crate::resources::{InternalObject, ResourceRow};
use crate::storage::{ObjectKey, Stored};

/// Capacity: about the number of objects in flight. At some 30 KiB per pod, that is a megabyte.
const OBJECTS_MAX: usize = 32;
/// Objects with more JSON than this are not cached.
const OBJECT_BYTES_MAX: usize = 16 * 1024;

/// The most recent writes; each is removed when read.
#[derive(Default)]
pub(super) struct RecentWrites(Mutex<VecDeque<(ObjectKey, i64, InternalObject)>>);

impl RecentWrites {
    /// Caches an object stored at `revision`. Custom resources are skipped, since their internal form differs
    /// by version.
    pub(super) fn put(
        &self,
        row: &ResourceRow,
        settings: &KindSettings,
        key: &ObjectKey,
        revision: i64,
        stored: &Stored,
        mut object: InternalObject,
    ) {
        if stored.json.len() > OBJECT_BYTES_MAX || row.is_custom() || settings.is_seldom_rewritten {
            return;
        }
        meta::set(&mut object, "resourceVersion", revision.to_string());
        let oldest = {
            let mut all = self.0.lock();
            all.push_back((key.clone(), revision, object));
            if all.len() > OBJECTS_MAX { all.pop_front() } else { None }
        };
        drop(oldest);
    }

    /// Removes and returns the object at `revision`, as [`ResourceRow::decode_for_update`] would produce it.
    pub(super) fn take(&self, key: &ObjectKey, revision: i64) -> Option<InternalObject> {
        let mut all = self.0.lock();
        let at = all.iter().position(|(known, written, _)| *written == revision && known == key)?;
        all.remove(at).map(|(.., object)| object)
    }
}
