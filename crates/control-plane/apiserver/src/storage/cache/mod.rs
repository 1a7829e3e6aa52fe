//! The watch cache: the current objects of every kind in use, pre-serialized, and a bounded ring of past
//! events for resuming watches.
//!
//! | concern | module |
//! |---|---|
//! | one object as bytes and selection attributes | [`object`] |
//! | one watch event | [`event`] |
//! | the current objects and their index | [`table`] |
//! | event history, bounded in bytes | [`ring`] |
//! | the index of watchers | [`watchers`] |
//! | the cache of one kind | [`kind`] |
//! | the range requests that load it | [`pager`] |
//! | all caches, and the single store watch that feeds them | [`feed`] |
//! | detecting that the feed is cut off from the quorum | [`quorum`] |
//!
//! Invariants: an object is turned into bytes once, by the feed; readers share those bytes.
//! The feed never waits for a reader. No reader sees a state older than one it has seen
//! before from the same server, and events of one kind reach a watch in store order,
//! without gaps or repeats. Nothing here writes to the store.
//!
//! An object that cannot be read is never reported as absent or deleted: reads that cover it fail.

pub(crate) mod event;
pub(crate) mod feed;
pub(crate) mod kind;
pub(crate) mod object;
mod pager;
mod quorum;
pub(crate) mod ring;
mod table;
pub(crate) mod watchers;

#[cfg(test)]
mod tests;

pub(crate) use event::{Event, EventType};
pub(crate) use feed::Caches;
pub(crate) use kind::{Attached, KeyScope, KindCache, OnCorrupt, Subscription};
pub(crate) use object::{Object, frame_of, protobuf_frame_of};
pub(crate) use ring::Resume;
pub(crate) use watchers::WatcherScope;
