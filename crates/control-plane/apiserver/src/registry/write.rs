//! One attempt to store or delete an object, and all that follows it. Create, update and delete end here.
//!
//! [`Write::prepare`] yields the transaction and its guards. After a conflict the verb starts again from the newer
//! object: a prepared write is consumed by its commit, so it cannot be replayed.

use coracle_api::status::Status;
use coracle_api_semantics::decode::{BUILT_IN_DEPTH_MAX, CUSTOM_DEPTH_MAX};
use serde_json::Value;

use crate::registry::Registry;
use crate::registry::quotas::{self, NamespaceLock};
use crate::registry::strategy::Reservation;
use crate::resources::{InternalObject, ResourceRow};
use crate::storage::{ObjectKey, StorageError, Stored, Transaction, TxnOutcome};

/// The part of the store's size limit that a client's create or update must leave free. Otherwise the object could
/// not be bound, get a status, or be marked for deletion.
const HEADROOM_BYTES: usize = 32 << 10;

/// Checks that a client leaves the headroom, unless the object does not grow. `old` is its body and its revision.
///
/// # Errors
/// The store's error for a request that is too large.
pub(super) fn check_headroom(stored: &Stored, old: Option<(&[u8], i64)>) -> Result<(), Status> {
    let grows = || old.is_none_or(|(body, revision)| stored.with_version(revision).len() > body.len());
    if stored.json.len() > coracle_store::REQUEST_BYTES_MAX - HEADROOM_BYTES && grows() {
        return Err(StorageError::Store(coracle_store::Error::RequestTooLarge).into());
    }
    Ok(())
}

/// Checks that an object can be parsed again.
///
/// `managedFields` can be deeper than the request body. If it exceeded a parser's limit, one tenant's object would
/// make lists of the resource fail for everyone.
///
/// # Errors
/// 400 if the object is nested too deeply.
pub(super) fn check_nesting(row: &ResourceRow, stored: &Stored) -> Result<(), Status> {
    let depth_max = if row.is_custom() { CUSTOM_DEPTH_MAX } else { BUILT_IN_DEPTH_MAX };
    if is_deeper_than(&stored.json, depth_max) {
        return Err(Status::bad_request("invalid object: nested too deeply"));
    }
    Ok(())
}

/// Whether `json` has more than `depth_max` nested objects and lists. This does not parse it.
fn is_deeper_than(json: &[u8], depth_max: usize) -> bool {
    if memchr::memchr2_iter(b'{', b'[', json).nth(depth_max).is_none() {
        return false;
    }
    let mut bytes = json.iter();
    let mut depth = 0_usize;
    let mut is_in_string = false;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            _ if is_in_string => {}
            b'{' | b'[' if depth == depth_max => return true,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

/// A compare and swap of one object that is admitted and valid.
pub(super) struct Write<'a> {
    /// The resource.
    pub(super) row: &'a ResourceRow,
    /// The object.
    pub(super) key: &'a ObjectKey,
    /// The mod revision that the key must have; 0 if it must be absent.
    pub(super) expected: i64,
    /// The object at that revision.
    pub(super) old: Option<&'a Value>,
    /// What becomes of it.
    pub(super) op: WriteOp<'a>,
}

/// The operation of a [`Write`]. A new state comes with its encoding.
pub(super) enum WriteOp<'a> {
    /// Creates or updates the object.
    Put(InternalObject, &'a Stored),
    /// Stores the object as terminating. It keeps its allocations and its quota.
    MarkTerminating(&'a Value, &'a Stored),
    /// Removes the object.
    Delete,
}

/// A transaction and its guards. Dropping it, as a dry run does, frees the reservation and the quota lock.
pub(super) struct PreparedWrite<'a> {
    registry: &'a Registry,
    write: Write<'a>,
    transaction: Transaction,
    reservation: Option<Box<dyn Reservation>>,
    quota_lock: NamespaceLock<'a>,
}

/// Deletes an object if its mod revision is `expected`, and releases its allocations and quota.
pub(super) async fn delete_if_unchanged(
    registry: &Registry,
    row: &ResourceRow,
    key: &ObjectKey,
    expected: i64,
    last: &Value,
) -> Result<TxnOutcome, Status> {
    let reservation = registry.strategy(row).reserve(registry, Some(last), None, false).await?;
    let write = Write { row, key, expected, old: Some(last), op: WriteOp::Delete };
    write.prepare(registry, reservation).await?.commit().await
}

impl<'a> Write<'a> {
    /// Collects what must commit with the object: claims, quota usage, and the strategy's own keys.
    ///
    /// # Errors
    /// 403 if a quota forbids the write.
    pub(super) async fn prepare(
        self,
        registry: &'a Registry,
        reservation: Option<Box<dyn Reservation>>,
    ) -> Result<PreparedWrite<'a>, Status> {
        let mut transaction = Transaction::default();
        let mut quota_lock = None;
        if let Some(reservation) = &reservation {
            reservation.add_to(&mut transaction, &self.key.bytes());
        }

        if !matches!(self.op, WriteOp::MarkTerminating(..)) {
            let row = self.row;
            let old = self.old;
            let new = self.op.object();
            quota_lock = quotas::charge_quotas(registry, row, old, new, &mut transaction).await?;
            registry.strategy(row).extend_transaction(registry, old, new, &mut transaction)?;
        }

        Ok(PreparedWrite { registry, write: self, transaction, reservation, quota_lock })
    }

    /// Sends `transaction` with the object's own operation. Kinds with a TTL get a lease.
    async fn send(&self, registry: &Registry, transaction: Transaction) -> Result<TxnOutcome, Status> {
        let kv = &*registry.0.storage.kv;
        let key = self.key.bytes();
        let expected = self.expected;
        let (WriteOp::Put(_, stored) | WriteOp::MarkTerminating(_, stored)) = &self.op else {
            return Ok(transaction.commit_delete(kv, key, expected).await?);
        };

        let value = self.row.stored.seal(&key, stored)?;
        if !registry.settings(self.row).has_ttl {
            return Ok(transaction.commit_put(kv, key, expected, value, 0).await?);
        }

        let leases = &registry.0.event_leases;
        let lease = leases.lease(kv).await?;
        match transaction.clone().commit_put(kv, key.clone(), expected, value.clone(), lease).await {
            // The cached lease no longer exists in the store. Retry once with a new one.
            Err(StorageError::Store(coracle_store::Error::LeaseNotFound)) => {
                leases.forget(lease).await;
                let lease = leases.lease(kv).await?;
                Ok(transaction.commit_put(kv, key, expected, value, lease).await?)
            }
            other => Ok(other?),
        }
    }
}

impl WriteOp<'_> {
    fn object(&self) -> Option<&Value> {
        match self {
            Self::Put(object, _) => Some(object),
            Self::MarkTerminating(object, _) => Some(object),
            Self::Delete => None,
        }
    }
}

impl PreparedWrite<'_> {
    /// Whether another server's allocation or quota charge can fail this write, so that a retry may succeed.
    pub(super) fn has_guards(&self) -> bool {
        self.reservation.is_some() || self.quota_lock.is_some()
    }

    /// Commits the transaction and, if it held, does what follows a write.
    ///
    /// # Errors
    /// If the store fails. The write may then have been done or not.
    pub(super) async fn commit(self) -> Result<TxnOutcome, Status> {
        // The quota lock is bound to a name so that it is held until this function returns.
        let Self { registry, write, transaction, reservation, quota_lock: _quota_lock } = self;
        let outcome = write.send(registry, transaction).await?;
        let Write { row, key, expected, op, .. } = write;

        let TxnOutcome::Committed(revision) = outcome else {
            if let Some(reservation) = &reservation
                && op.object().is_some()
                && outcome.is_conflict_on_other_key(expected)
            {
                // Another server may have claimed the same IP or port, which the retry must not choose again.
                reservation.refresh(&*registry.0.storage.kv).await?;
            }
            return Ok(outcome);
        };

        let settings = registry.settings(row);
        if settings.is_read_by_admission {
            // Admission reads the cache, and must see this write in the client's next request.
            registry.0.storage.wait_for_cache(revision).await;
        }

        if let Some(reservation) = reservation {
            reservation.commit();
        }
        registry.strategy(row).after_write(registry, key, op.object()).await;
        if let WriteOp::Put(object, stored) = op {
            registry.0.recent_writes.put(row, settings, key, revision, stored, object);
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_nesting_outside_of_strings() {
        let rows = [
            (r#"{"a":"\"{{{[[[","b":{},"c":[]}"#, false),
            (r#"{"a":[1],"b":{"c":2}}"#, false),
            (r#"{"a":[{}]}"#, true),
            (r#"{"a":"\\","b":[[]]}"#, true),
        ];
        for (json, expected) in rows {
            assert_eq!(is_deeper_than(json.as_bytes(), 2), expected, "{json}");
        }
    }
}
