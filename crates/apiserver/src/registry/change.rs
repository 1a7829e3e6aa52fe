//! What is stored becomes something else, under optimistic concurrency.
//!
//! Every change of an object goes through [`Registry::change`], whatever asked for it: read
//! (from the cache, where that is enough), make the new object, admit and validate it, and
//! write it if nobody was faster; otherwise once more with what the other left. Errors and
//! no-ops that were computed from the cache are confirmed with the store's state before they
//! are answered.

mod revise;

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_store::KeyValue;
use serde_json::Value;

use crate::registry::fields::FieldTracking;
use crate::registry::services::Reservation;
use crate::registry::{Registry, strategy};
use crate::request::{Call, Verb};
use crate::resources::{InternalObject, ResourceRow, ServedObject, failure};
use crate::storage::{self, Codec as _, ObjectKey, Transaction, TxnOutcome};

/// How often a write that lost a race is tried again before it is refused. Of all who write one object at once
/// only one wins each time, and kube-apiserver refuses none of them: this only ends what would never end.
pub(super) const ATTEMPTS_MAX: usize = 1_000;

/// Which part of an object a change is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectPart {
    /// Everything but the status.
    Object,
    /// How many replicas there are to be, by way of a Scale.
    Scale,
    /// The status.
    Status,
    /// The approval of a CSR.
    Approval,
    /// The finalizers in a namespace's spec.
    Finalize,
    /// The ephemeral containers of a pod.
    EphemeralContainers,
    /// The resources of a pod's containers.
    Resize,
    /// What the server itself sets (bindings, deletion marks): taken as it is.
    Server,
}

impl ObjectPart {
    /// The name of the subresource.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Object | Self::Server => "",
            Self::Scale => "scale",
            Self::Status => "status",
            Self::Approval => "approval",
            Self::Finalize => "finalize",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
        }
    }
}

/// What a request makes of the stored object. Called again when a race was lost.
pub(super) trait ObjectUpdate: Send + Sync {
    /// The object as the request wants it, from the one stored (with resourceVersion); both as
    /// clients see them.
    fn apply(&self, existing: &Value) -> Result<UpdatedObject, Status>;
}

/// An object that a request wants, and warnings about it.
pub(super) struct UpdatedObject {
    /// The object.
    pub(super) object: ServedObject,
    /// What the client is to be told.
    pub(super) warnings: Vec<String>,
}

impl From<Value> for UpdatedObject {
    fn from(object: Value) -> Self {
        Self { object: ServedObject(object), warnings: Vec::new() }
    }
}

/// Where and how a change is made.
pub(super) struct UpdateTarget<'a> {
    /// The resource.
    pub(super) row: &'a Arc<ResourceRow>,
    /// The object.
    pub(super) key: &'a ObjectKey,
    /// Which part of it.
    pub(super) part: ObjectPart,
    /// Who asks.
    pub(super) user: &'a UserInfo,
    /// How it was asked for.
    pub(super) verb: Verb,
    /// Whether to only pretend.
    pub(super) dry_run: bool,
    /// What else the request says, for admission.
    pub(super) options: &'a Value,
    /// Whether the object is the client's own whole: one without resourceVersion is refused for
    /// kinds that demand one, and another uid is a precondition.
    pub(super) is_replace: bool,
    /// Who finds out about the managers.
    pub(super) tracking: FieldTracking<'a>,
}

impl<'a> UpdateTarget<'a> {
    /// The part of an object that a client's call is about. `options` are the call's own.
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
            tracking: FieldTracking::Track(&call.field_manager),
        }
    }

    /// An object that the server itself changes, since a user asked for something else.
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
            tracking: FieldTracking::Done,
        }
    }
}

/// How a change ended.
pub(super) struct UpdateResult {
    /// The object as it is now (or would be, or last was), as JSON with its version.
    pub(super) body: Bytes,
    /// What the client is to be told.
    pub(super) warnings: Vec<String>,
}

/// What is stored, as far as is known.
struct ExistingObject {
    revision: i64,
    body: Bytes,
    value: InternalObject,
    /// Read from the store, not from the cache.
    confirmed: bool,
}

/// What a change comes to.
enum UpdateAction {
    /// Nothing differs.
    Unchanged,
    /// This is to be stored.
    Write(InternalObject, Option<Reservation>),
    /// The object is released, and goes; this is its last state.
    Remove(InternalObject),
}

impl Registry {
    /// Changes one object.
    ///
    /// # Errors
    /// 404, 409 and whatever the change, admission and validation refuse.
    pub(super) async fn guaranteed_update(
        &self,
        target: &UpdateTarget<'_>,
        update: &dyn ObjectUpdate,
    ) -> Result<UpdateResult, Status> {
        let mut current = self.read_existing(target).await?;
        for _ in 0..ATTEMPTS_MAX {
            let prepared = self.plan_update(target, update, &current).await;
            let (revision, warnings) = match prepared {
                Ok((UpdateAction::Unchanged, warnings)) if current.confirmed => {
                    return Ok(UpdateResult { body: current.body, warnings });
                }
                Err(status) if current.confirmed => return Err(status),
                Ok((UpdateAction::Unchanged, _)) | Err(_) => {
                    current = self.read_from_store(target).await?;
                    continue;
                }
                Ok(other) => other,
            };
            match self.commit_update(target, &current, revision).await? {
                Ok(body) => return Ok(UpdateResult { body, warnings }),
                Err(Some(found)) => current = self.decode_existing(target, &found)?,
                Err(None) => return Err(failure::object_not_found(target.row, target.key.name())),
            }
        }
        Err(failure::object_modified(target.row, target.key.name()))
    }

    /// Writes a revision; `Err` inside with what is stored when somebody was faster.
    async fn commit_update(
        &self,
        target: &UpdateTarget<'_>,
        current: &ExistingObject,
        revision: UpdateAction,
    ) -> Result<Result<Bytes, Option<KeyValue>>, Status> {
        let row = target.row;
        match revision {
            UpdateAction::Unchanged => Ok(Ok(current.body.clone())),
            UpdateAction::Write(value, reservation) => {
                let stored = row.encode(&value)?;
                let strategy = strategy::of(&row.stored).strategy;
                let (old, key) = (&current.value.0, target.key.bytes());
                let mut transaction = Transaction::default();
                if let Some(reservation) = &reservation {
                    reservation.add_to(&mut transaction, &key);
                }
                let _quota_lock =
                    match self.charge_quotas(row, Some(old), Some(&value.0), &mut transaction).await {
                        // What the cache shows may be past.
                        Err(_) if !current.confirmed => {
                            return Ok(Err(storage::get(&*self.0.storage.kv, key).await?));
                        }
                        lock => lock?,
                    };
                if target.dry_run {
                    return Ok(Ok(stored.with_version(current.revision)));
                }
                strategy.extend_transaction(self, Some(old), Some(&value.0), &mut transaction)?;
                let outcome = self.put(row, key, current.revision, &stored, transaction).await?;
                if let Some(reservation) = &reservation
                    && outcome.is_conflict_elsewhere(current.revision)
                {
                    reservation.refresh(&*self.0.storage.kv).await?;
                }
                match outcome {
                    TxnOutcome::Conflict(found) => Ok(Err(found)),
                    TxnOutcome::Committed(revision) => {
                        if let Some(reservation) = reservation {
                            reservation.commit();
                        }
                        strategy.after_write(self, target.key, Some(&value.0)).await;
                        self.0.recent_writes.put(row, target.key, revision, &stored, value);
                        Ok(Ok(stored.with_version(revision)))
                    }
                }
            }
            UpdateAction::Remove(value) => {
                let last = row.encode(&value)?;
                if target.dry_run {
                    return Ok(Ok(last.with_version(current.revision)));
                }
                match self.remove(row, target.key, current.revision, &current.value).await? {
                    TxnOutcome::Conflict(found) => Ok(Err(found)),
                    TxnOutcome::Committed(revision) => Ok(Ok(last.with_version(revision))),
                }
            }
        }
    }

    /// Deletes one object whose last change was `expected`, and frees what it had.
    pub(super) async fn remove(
        &self,
        row: &ResourceRow,
        key: &ObjectKey,
        expected: i64,
        last: &Value,
    ) -> Result<TxnOutcome, Status> {
        let strategy = strategy::of(&row.stored).strategy;
        let mut transaction = Transaction::default();
        let reservation = strategy.reserve(self, Some(last), None, false).await?;
        if let Some(reservation) = &reservation {
            reservation.add_to(&mut transaction, &key.bytes());
        }
        strategy.extend_transaction(self, Some(last), None, &mut transaction)?;
        let _quota_lock = self.charge_quotas(row, Some(last), None, &mut transaction).await?;
        let outcome = transaction.delete(&*self.0.storage.kv, key.bytes(), expected).await?;
        self.wait_until_cached(row, &outcome).await;
        if matches!(outcome, TxnOutcome::Committed(_)) {
            if let Some(reservation) = reservation {
                reservation.commit();
            }
            strategy.after_write(self, key, None).await;
        }
        Ok(outcome)
    }

    /// What the cache knows, or else the store.
    async fn read_existing(&self, target: &UpdateTarget<'_>) -> Result<ExistingObject, Status> {
        if let Some(object) = self
            .0
            .storage
            .caches
            .get_if_ready(target.row.stored.path())
            .and_then(|c| c.get(target.key.tail()))
        {
            let written = self.0.recent_writes.take(target.key, object.revision);
            let value = written.map_or_else(|| target.row.decode_for_update(object.json()), Ok)?;
            return Ok(ExistingObject {
                revision: object.revision,
                body: object.body(),
                value,
                confirmed: false,
            });
        }
        self.read_from_store(target).await
    }

    /// What the store holds.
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
        Ok(ExistingObject { revision: kv.mod_revision, body, value, confirmed: true })
    }
}
