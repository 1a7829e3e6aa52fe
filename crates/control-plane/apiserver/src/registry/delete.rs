//! Delete: immediate, or deferred until the grace period has passed and finalizers are removed.

mod collection;
mod corrupt;
mod step;

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::meta;
use coracle_api::status::{Details, Status};
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode;
use serde_json::Value;

use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::guaranteed_update::ATTEMPTS_MAX;
use crate::registry::options::DeleteOptions;
use crate::registry::preconditions::check_preconditions;
use crate::registry::read::object_key;
use crate::registry::strategy::DeleteAction;
use crate::registry::write::{Write, WriteOp, delete_if_unchanged};
use crate::registry::{Registry, Reply};
use crate::request::Call;
use crate::resources::{ResourceRow, failure};
use crate::storage::{self, Codec as _, ObjectKey, Stored, TxnOutcome};
use step::plan_delete;

/// The result of a deletion.
pub(super) struct Deleted {
    /// The object's last state, with its resourceVersion.
    pub(super) body: Bytes,
    /// Whether the object was removed from the store.
    pub(super) is_removed: bool,
    /// Warnings for the client.
    pub(super) warnings: Vec<String>,
}

/// The request to delete one object.
struct Deletion<'a> {
    row: &'a Arc<ResourceRow>,
    key: &'a ObjectKey,
    user: &'a UserInfo,
    options: &'a DeleteOptions,
}

impl Registry {
    /// DELETE of one object.
    pub(super) async fn delete(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        let key = object_key(row, call)?;
        let options = DeleteOptions::from_call(call)?;
        if options.ignore_read_errors {
            return self.delete_corrupt(row, &key, call, options.dry_run).await;
        }
        let settings = self.settings(row);
        let strategy = self.strategy(row);
        strategy.check_delete(key.name())?;
        let deleted = self.delete_object(row, &key, &call.user, &options).await?;
        let mut warnings = strategy.warnings_on_delete(&options);
        warnings.extend(deleted.warnings);
        if deleted.is_removed && !settings.return_deleted_object {
            let object: Value = decode::stored(&deleted.body).map_err(Status::internal)?;
            let details = Details {
                name: key.name().to_owned(),
                group: row.resource.group.to_string(),
                kind: row.resource.plural.to_string(),
                uid: meta::uid(&object).to_owned(),
                ..Details::default()
            };
            return Ok(Reply::status(200, &Status::success(Some(details))).with_warnings(warnings));
        }
        let code = if options.cascades() && !deleted.is_removed { 202 } else { 200 };
        Ok(Reply::object(row, code, deleted.body).with_warnings(warnings))
    }

    /// Deletes one object.
    ///
    /// # Errors
    /// 404, 409 for failed preconditions, or an admission denial.
    pub(super) async fn delete_object(
        &self,
        row: &Arc<ResourceRow>,
        key: &ObjectKey,
        user: &UserInfo,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let kv = &*self.0.storage.kv;
        let mut found = storage::get(kv, key.bytes()).await?;
        for _ in 0..ATTEMPTS_MAX {
            let Some(current) = found else { return Err(failure::object_not_found(row, key.name())) };
            let (stored, _) = row.stored.decode(&current)?;
            let mut before = stored.value()?;
            check_preconditions(row, key.name(), &before, current.mod_revision, options)?;
            let next = plan_delete(
                self.settings(row),
                self.strategy(row),
                before.clone(),
                options,
                crate::clock::now(),
            );
            // Skip admission if the object is already terminating and nothing changes.
            let deletion = Deletion { row, key, user, options };
            let warnings = if matches!(next, DeleteAction::Unchanged) {
                Vec::new()
            } else {
                self.admit_deletion(&deletion, &mut before, current.mod_revision).await?
            };
            let outcome = match next {
                DeleteAction::Unchanged => {
                    return Ok(Deleted {
                        body: stored.with_version(current.mod_revision),
                        is_removed: false,
                        warnings,
                    });
                }
                DeleteAction::Mark(marked) => {
                    let next = row.stored.encode(&marked);
                    if options.dry_run || marked == before {
                        return Ok(Deleted {
                            body: next.with_version(current.mod_revision),
                            is_removed: false,
                            warnings,
                        });
                    }
                    let op = WriteOp::MarkTerminating(&marked, &next);
                    let write = Write { row, key, expected: current.mod_revision, old: Some(&before), op };
                    let outcome = write.prepare(self, None).await?.commit().await?;
                    outcome.into_deleted(next, false)
                }
                DeleteAction::Remove(last) => {
                    if options.dry_run {
                        let body = row.stored.encode(&last).with_version(current.mod_revision);
                        return Ok(Deleted { body, is_removed: true, warnings });
                    }
                    self.finish_delete(&deletion, current.mod_revision, before, last).await?
                }
            };
            match outcome {
                Ok(deleted) => return Ok(Deleted { warnings, ..deleted }),
                Err(newer) => found = newer,
            }
        }
        Err(failure::object_modified(row, key.name()))
    }

    /// Removes an object at mod revision `expected`. For graceful kinds, first stores `last` if it differs
    /// from `before`. On a conflict, returns `Ok(Err(current))`, where `current` is the stored value, or
    /// `None` if the object no longer exists.
    async fn finish_delete(
        &self,
        deletion: &Deletion<'_>,
        mut expected: i64,
        before: Value,
        last: Value,
    ) -> Result<Result<Deleted, Option<coracle_store::KeyValue>>, Status> {
        let &Deletion { row, key, .. } = deletion;
        let encoded = row.stored.encode(&last);
        // Watchers must see the grace period drop to zero before the object is deleted.
        let strategy = self.strategy(row);
        let is_graceful = strategy.grace_period_s(&before, &DeleteOptions::default()).is_some();
        let is_changed = last != before;
        let writes_last_state = is_graceful && is_changed;
        if writes_last_state {
            let op = WriteOp::MarkTerminating(&last, &encoded);
            let write = Write { row, key, expected, old: Some(&before), op };
            match write.prepare(self, None).await?.commit().await? {
                TxnOutcome::Committed(revision) => expected = revision,
                TxnOutcome::Conflict(newer) => return Ok(Err(newer)),
            }
        }
        let mut stored = if writes_last_state { last } else { before };
        if is_changed {
            // The first admission was for that change. kube-apiserver admits the removal separately.
            self.admit_deletion(deletion, &mut stored, expected).await?;
        }
        match delete_if_unchanged(self, row, key, expected, &stored).await? {
            // A kubelet saw the update and deleted the object first.
            TxnOutcome::Conflict(None) if writes_last_state => {
                Ok(TxnOutcome::Committed(expected).into_deleted(encoded, true))
            }
            outcome => Ok(outcome.into_deleted(encoded, true)),
        }
    }

    /// Runs admission on a deletion and returns the warnings. `stored` temporarily gets its resourceVersion.
    async fn admit_deletion(
        &self,
        deletion: &Deletion<'_>,
        stored: &mut Value,
        revision: i64,
    ) -> Result<Vec<String>, Status> {
        let &Deletion { row, user, options, .. } = deletion;
        if options.is_admitted {
            return Ok(Vec::new());
        }
        let mut options_value = options.to_value();
        if !options.is_collection
            && let Some(seconds) = self.strategy(row).grace_period_s(stored, options)
        {
            options_value["gracePeriodSeconds"] = seconds.into();
        }
        if row.is("", "namespaces") {
            // kube-apiserver adds this precondition before admission.
            options_value["preconditions"]["uid"] = meta::uid(stored).into();
        }
        meta::set(stored, "resourceVersion", revision.to_string());
        let old = &*stored;
        let mut object = stored.clone();
        let attributes = Attributes {
            operation: Operation::Delete,
            row,
            subresource: "",
            namespace: meta::namespace(old),
            name: if options.is_collection { "" } else { meta::name(old) },
            generate_name: "",
            user,
            dry_run: options.dry_run,
            options: &options_value,
            managed_fields: &Value::Null,
            old: Some(old),
            output: AdmissionOutput::default(),
        };
        self.0.admission.admit(&attributes, &mut object).await?;
        self.0.admission.validate(&attributes, &object).await?;
        let warnings = attributes.output.into_warnings();
        meta::set(stored, "resourceVersion", Value::Null);
        Ok(warnings)
    }
}

impl TxnOutcome {
    /// Converts a commit to its `Deleted`, and a conflict to the stored value.
    fn into_deleted(
        self,
        stored: Stored,
        is_removed: bool,
    ) -> Result<Deleted, Option<coracle_store::KeyValue>> {
        match self {
            Self::Committed(revision) => {
                Ok(Deleted { body: stored.with_version(revision), is_removed, warnings: Vec::new() })
            }
            Self::Conflict(found) => Err(found),
        }
    }
}
