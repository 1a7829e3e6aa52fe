//! The MVCC keyspace that Raft commands are applied to, in memory and on disk.
//!
//! Commands are applied to a memtable ([`apply`], [`memtable`]). When it is large or old enough, it is frozen
//! and flushed to the state file in one durable commit ([`disk`], [`store`]), off the write path. Reads
//! overlay the memtables on the file ([`state`]). Old versions of a key are linked by
//! [`record::Record::prev`], and changes are indexed by revision. A put therefore costs one sequential insert
//! and one overwrite of a small row.

pub(crate) mod apply;
pub(crate) mod copy;
pub(crate) mod disk;
pub(crate) mod hash;
mod hub;
pub(crate) mod image;
pub(crate) mod memtable;
#[cfg(test)]
mod model;
pub(crate) mod record;
mod select;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod store;
#[cfg(test)]
mod upkeep;
