//! Counts the uplinks of each node.

use std::collections::HashMap;

use parking_lot::Mutex;

/// Maximum uplinks per node, including abandoned ones that have not timed out. Further ones are closed.
const UPLINKS_PER_NODE_MAX: u32 = 8;

/// How many uplinks each node has open.
#[derive(Default)]
pub(super) struct Uplinks(Mutex<HashMap<String, u32>>);

/// Counts one uplink against its node until dropped.
pub(super) struct UplinkSlot<'a>(&'a Uplinks, String);

impl Uplinks {
    /// Counts a new uplink; `None` if the node has too many.
    pub(super) fn try_acquire(&self, node: &str) -> Option<UplinkSlot<'_>> {
        let mut open = self.0.lock();
        let own = open.entry(node.to_owned()).or_default();
        (*own < UPLINKS_PER_NODE_MAX).then(|| {
            *own += 1;
            UplinkSlot(self, node.to_owned())
        })
    }
}

impl Drop for UplinkSlot<'_> {
    fn drop(&mut self) {
        let mut open = self.0.0.lock();
        if let Some((node, count)) = open.remove_entry(&self.1).filter(|(_, count)| *count > 1) {
            open.insert(node, count - 1);
        }
    }
}
