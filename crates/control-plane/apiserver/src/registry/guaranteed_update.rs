//! Read-modify-write under optimistic concurrency (upstream's `GuaranteedUpdate`).
//!
//! Every update goes through [`Registry::guaranteed_update`]: read (from the cache if possible), compute the
//! new object, admit and validate it, then compare and swap. A conflict is retried against the newer object.
//! Errors and no-ops computed from the cache are confirmed against the store before they are returned.

mod plan_update;

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode::FieldValidation;
use coracle_store::KeyValue;
use serde_json::Value;

use crate::registry::Registry;
use crate::registry::emulation;
use crate::registry::managed_fields::FieldTracking;
use crate::registry::store_shares::TenantWrite;
use crate::registry::strategy::{ObjectPart, Reservation};
use crate::registry::write::{Write, WriteOp, delete_if_unchanged};
use crate::request::{Call, Verb};
use crate::resources::{InternalObject, ResourceRow, ServedObject, failure};
use crate::storage::{self, Codec as _, ObjectKey, TxnOutcome};

/// Maximum attempts of a conflicting write. Only one concurrent writer succeeds per round and kube-apiserver
/// has no limit, so this only guards against livelock.
pub(super) const ATTEMPTS_MAX: usize = 1_000;

/// Computes the new object from the stored one. Called again after a conflict.
pub(super) trait ObjectUpdate: Send + Sync {
    /// Returns the updated object. Both it and `existing`, which has its resourceVersion, are in served form.
    fn apply(&self, existing: &Value) -> Result<UpdatedObject, Status>;
}

/// The requested object, with warnings.
pub(super) struct UpdatedObject {
    /// The object.
    pub(super) object: ServedObject,
    /// Warnings for the client.
    pub(super) warnings: Vec<String>,
}

impl From<Value> for UpdatedObject {
    fn from(object: Value) -> Self {
        Self { object: ServedObject(object), warnings: Vec::new() }
    }
}

/// The target and options of an update.
pub(super) struct UpdateTarget<'a> {
    /// The resource.
    pub(super) row: &'a Arc<ResourceRow>,
    /// The object.
    pub(super) key: &'a ObjectKey,
    /// Which part of it.
    pub(super) part: ObjectPart,
    /// The requesting user.
    pub(super) user: &'a UserInfo,
    /// The request's verb.
    pub(super) verb: Verb,
    /// Whether this is a dry run.
    pub(super) dry_run: bool,
    /// The request's options, for admission.
    pub(super) options: &'a Value,
    /// Whether the client sent a whole object. Its UID is then a precondition, and its resourceVersion is
    /// required unless the kind allows unconditional updates.
    pub(super) is_replace: bool,
    /// How fields that an emulated release does not know are treated.
    pub(super) field_validation: FieldValidation,
    /// How `managedFields` is updated.
    pub(super) tracking: FieldTracking<'a>,
}

impl<'a> UpdateTarget<'a> {
    /// The target of a client's request, whose write options are `options`.
    pub(super) fn from_call(
        row: &'a Arc<ResourceRow>,
        key: &'a ObjectKey,
        part: ObjectPart,
        call: &'a Call,
        options: &'a Value,
    ) -> Self {
        Self {
            row,
            key,
            part,
            user: &call.user,
            verb: call.info.verb,
            dry_run: call.dry_run,
            options,
            is_replace: false,
            field_validation: emulation::field_validation(row, call),
            tracking: FieldTracking::Track(&call.field_manager),
        }
    }

    /// The target of an update that the server makes as a side effect of a user's request.
    pub(super) fn for_server(
        row: &'a Arc<ResourceRow>,
        key: &'a ObjectKey,
        user: &'a UserInfo,
        dry_run: bool,
    ) -> Self {
        Self {
            row,
            key,
            part: ObjectPart::Server,
            user,
            verb: Verb::Update,
            dry_run,
            options: &Value::Null,
            is_replace: false,
            field_validation: FieldValidation::Ignore,
            tracking: FieldTracking::Done,
        }
    }
}

/// The result of an update.
pub(super) struct UpdateResult {
    /// The resulting object as JSON with its resourceVersion; its last state if the update deleted it.
    pub(super) body: Bytes,
    /// Warnings for the client.
    pub(super) warnings: Vec<String>,
}

/// The last known state of the stored object.
struct ExistingObject {
    revision: i64,
    body: Bytes,
    value: InternalObject,
    /// Read from the store, not from the cache.
    confirmed: bool,
    /// Even an update that changes nothing must rewrite it. Known only if `confirmed`.
    is_stale: bool,
}

/// The storage operation that an update requires.
enum UpdateAction {
    /// The update is a no-op.
    Unchanged,
    /// Store this object.
    Write(InternalObject, Option<Box<dyn Reservation>>),
    /// Nothing blocks deletion any more: delete the object. This is its last state.
    Remove(InternalObject),
}

impl Registry {
    /// Updates one object, retrying on conflict.
    ///
    /// # Errors
    /// 404, 409, or a rejection by `update`, admission or validation.
    pub(super) async fn guaranteed_update(
        &self,
        target: &UpdateTarget<'_>,
        update: &dyn ObjectUpdate,
    ) -> Result<UpdateResult, Status> {
        let mut current = self.read_existing(target).await?;
        for _ in 0..ATTEMPTS_MAX {
            let planned = self.plan_update(target, update, &current).await;
            let (action, warnings) = match planned {
                Ok((UpdateAction::Unchanged, warnings)) if current.confirmed => {
                    return Ok(UpdateResult { body: current.body, warnings });
                }
                Err(status) if current.confirmed => return Err(status),
                // These outcomes skip the compare and swap, which is what detects a stale cache. Plan again
                // only if the stored object differs, since that calls the webhooks again.
                outcome @ (Ok((UpdateAction::Unchanged, _)) | Err(_)) => {
                    let stored = self.read_from_store(target).await?;
                    if stored.revision == current.revision && !stored.is_stale {
                        return outcome.map(|(_, warnings)| UpdateResult { body: stored.body, warnings });
                    }
                    current = stored;
                    continue;
                }
                Ok(other) => other,
            };

            match self.commit_update(target, &current, action).await? {
                Ok(body) => return Ok(UpdateResult { body, warnings }),
                Err(Some(found)) => current = self.decode_existing(target, &found)?,
                Err(None) => return Err(failure::object_not_found(target.row, target.key.name())),
            }
        }

        Err(failure::object_modified(target.row, target.key.name()))
    }

    /// Executes an action by compare and swap. The inner `Err` is a conflict, with the stored value if any.
    async fn commit_update(
        &self,
        target: &UpdateTarget<'_>,
        current: &ExistingObject,
        action: UpdateAction,
    ) -> Result<Result<Bytes, Option<KeyValue>>, Status> {
        let row = target.row;
        let key = target.key;
        let expected = current.revision;
        let old = &current.value.0;
        let (UpdateAction::Write(object, _) | UpdateAction::Remove(object)) = &action else {
            return Ok(Ok(current.body.clone()));
        };

        let stored = row.encode(object)?;
        let outcome = if let UpdateAction::Write(object, reservation) = action {
            if matches!(target.part, ObjectPart::Object) {
                super::write::check_headroom(&stored, Some((&current.body, expected)))?;
            }
            super::write::check_nesting(row, &stored)?;
            let bytes = stored.json.len();
            self.admit_to_store(TenantWrite {
                user: target.user,
                row,
                key,
                bytes,
                old_bytes: current.body.len(),
            })
            .await?;
            let write = Write { row, key, expected, old: Some(old), op: WriteOp::Put(object, &stored) };
            match write.prepare(self, reservation).await {
                Ok(_) if target.dry_run => return Ok(Ok(stored.with_version(expected))),
                Ok(prepared) => prepared.commit().await?,
                Err(status) if current.confirmed => return Err(status),
                // The cached object may be stale.
                Err(_) => TxnOutcome::Conflict(storage::get(&*self.0.storage.kv, key.bytes()).await?),
            }
        } else if target.dry_run {
            return Ok(Ok(stored.with_version(expected)));
        } else {
            delete_if_unchanged(self, row, key, expected, old).await?
        };

        Ok(match outcome {
            TxnOutcome::Committed(revision) => Ok(stored.with_version(revision)),
            TxnOutcome::Conflict(found) => Err(found),
        })
    }

    /// Reads the object from the cache, falling back to the store.
    async fn read_existing(&self, target: &UpdateTarget<'_>) -> Result<ExistingObject, Status> {
        if let Some(object) = self
            .0
            .storage
            .caches
            .get_if_ready(target.row.stored.path())
            .and_then(|c| c.get(target.key.suffix()).ok().flatten())
        {
            let written = self.0.recent_writes.take(target.key, object.revision);
            let value = match written {
                Some(value) => value,
                None => target.row.decode_for_update(object.json())?,
            };
            return Ok(ExistingObject {
                revision: object.revision,
                body: object.body(),
                value,
                confirmed: false,
                is_stale: false,
            });
        }

        self.read_from_store(target).await
    }

    async fn read_from_store(&self, target: &UpdateTarget<'_>) -> Result<ExistingObject, Status> {
        let found = storage::get(&*self.0.storage.kv, target.key.bytes()).await?;
        match found {
            Some(kv) => self.decode_existing(target, &kv),
            None => Err(failure::object_not_found(target.row, target.key.name())),
        }
    }

    fn decode_existing(&self, target: &UpdateTarget<'_>, kv: &KeyValue) -> Result<ExistingObject, Status> {
        let (stored, _) = target.row.stored.decode(kv)?;
        let body = stored.with_version(kv.mod_revision);
        let value = target.row.decode_for_update(&body)?;
        Ok(ExistingObject {
            revision: kv.mod_revision,
            body,
            value,
            confirmed: true,
            is_stale: target.row.stored.is_stale(kv),
        })
    }
}
