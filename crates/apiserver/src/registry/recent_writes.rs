//! Objects that were written here a moment ago, as values.
//!
//! A pod is bound as soon as it is there, and its node tells how it is soon after. Each of these changes begins with
//! the object that the one before it has made, and to parse that again would be the most expensive part of it. What an
//! object was in one revision never changes, so that nothing here can be out of date.

use std::collections::VecDeque;

use coracle_api::meta;
use parking_lot::Mutex;

use crate::registry::strategy;
use crate::resources::{InternalObject, ResourceRow};
use crate::storage::{ObjectKey, Stored};

/// Objects that are remembered: about as many as are on their way at once. A pod takes some 30 KiB, so that they are
/// a megabyte together.
const OBJECTS_MAX: usize = 32;
/// Larger objects are not remembered, in bytes of JSON.
const OBJECT_BYTES_MAX: usize = 16 * 1024;

/// The last writes, each until it is asked for.
#[derive(Default)]
pub(super) struct RecentWrites(Mutex<VecDeque<(ObjectKey, i64, InternalObject)>>);

impl RecentWrites {
    /// Remembers an object that was `stored` in this revision. Not a custom resource, which has as many forms as versions.
    pub(super) fn put(
        &self,
        row: &ResourceRow,
        key: &ObjectKey,
        revision: i64,
        stored: &Stored,
        mut object: InternalObject,
    ) {
        if stored.json.len() > OBJECT_BYTES_MAX
            || row.is_custom()
            || strategy::of(&row.stored).is_seldom_rewritten
        {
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

    /// What [`Row::decode_for_update`] makes of the object of this revision, if it is known; it is forgotten.
    pub(super) fn take(&self, key: &ObjectKey, revision: i64) -> Option<InternalObject> {
        let mut all = self.0.lock();
        let at = all.iter().position(|(known, written, _)| *written == revision && known == key)?;
        all.remove(at).map(|(.., object)| object)
    }
}
