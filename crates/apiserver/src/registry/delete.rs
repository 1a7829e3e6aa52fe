//! Delete: at once, or marked until grace has passed and finalizers are gone.

mod collection;
mod step;

use std::sync::Arc;

use bytes::Bytes;
use coracle_api::meta;
use coracle_api::status::{Details, Status};
use coracle_api::user::UserInfo;
use serde_json::{Value, json};

use crate::admission::{AdmissionOutput, Attributes, Operation};
use crate::registry::change::ATTEMPTS_MAX;
use crate::registry::options::DeleteOptions;
use crate::registry::read::target;
use crate::registry::{Registry, Reply, render, strategy};
use crate::request::Call;
use crate::resources::{Row, failure};
use crate::storage::{self, Codec as _, ObjectKey, Stored, Transaction, TxnOutcome};
use step::step;

pub(crate) use step::Step;

/// What deleting came to.
pub(super) struct Deleted {
    /// The object as it was left, with its version.
    pub(super) body: Bytes,
    /// Whether it is gone from the store.
    pub(super) gone: bool,
    /// What the client is to be told.
    pub(super) warnings: Vec<String>,
}

impl Registry {
    /// DELETE of one object.
    pub(super) async fn delete(&self, row: &Arc<Row>, call: &Call) -> Result<Reply, Status> {
        let key = target(row, call)?;
        let options = DeleteOptions::of_call(call)?;
        let settings = strategy::of(&row.stored);
        settings.strategy.check_delete(key.name())?;
        let deleted = self.delete_object(row, &key, &call.user, &options).await?;
        let mut warnings = settings.strategy.warnings_on_delete(&options);
        warnings.extend(deleted.warnings);
        if deleted.gone && !settings.return_deleted_object {
            let details = Details {
                name: key.name().to_owned(),
                group: row.resource.group.to_string(),
                kind: row.resource.plural.to_string(),
                uid: meta::uid(&render::parse(&deleted.body)?).to_owned(),
                ..Details::default()
            };
            return Ok(render::value(200, &json!(Status::success(Some(details))))?.with_warnings(warnings));
        }
        let code = if options.cascades() && !deleted.gone { 202 } else { 200 };
        Ok(render::object(row, code, deleted.body, call.format.shape)?.with_warnings(warnings))
    }

    /// Deletes one object.
    ///
    /// # Errors
    /// 404, 409 for preconditions that do not hold, and refusals of admission.
    pub(super) async fn delete_object(
        &self,
        row: &Arc<Row>,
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
            let next = step(row, before.clone(), options, crate::clock::now());
            // Nobody is asked again about what is on its way.
            let warnings = if options.is_admitted || matches!(next, Step::Leave) {
                Vec::new()
            } else {
                self.admit_deletion(row, &mut before, current.mod_revision, user, options).await?
            };
            let outcome = match next {
                Step::Leave => {
                    return Ok(Deleted {
                        body: stored.with_version(current.mod_revision),
                        gone: false,
                        warnings,
                    });
                }
                Step::Mark(marked) => {
                    let next = row.stored.encode(&marked);
                    if options.dry_run || marked == before {
                        return Ok(Deleted {
                            body: next.with_version(current.mod_revision),
                            gone: false,
                            warnings,
                        });
                    }
                    self.put(row, key.bytes(), current.mod_revision, &next, Transaction::default())
                        .await?
                        .with(next, false)
                }
                Step::Remove(last) => {
                    if options.dry_run {
                        let body = row.stored.encode(&last).with_version(current.mod_revision);
                        return Ok(Deleted { body, gone: true, warnings });
                    }
                    self.finish(row, key, current.mod_revision, &before, &last).await?
                }
            };
            match outcome {
                Ok(deleted) => {
                    if !deleted.gone {
                        strategy::of(&row.stored).strategy.after_write(self, key, None).await;
                    }
                    return Ok(Deleted { warnings, ..deleted });
                }
                Err(newer) => found = newer,
            }
        }
        Err(failure::object_modified(row, key.name()))
    }

    /// Removes an object whose last change was `expected`, and which goes from `before` to `last` first;
    /// `Err` inside with what is stored when somebody was faster.
    async fn finish(
        &self,
        row: &Row,
        key: &ObjectKey,
        mut expected: i64,
        before: &Value,
        last: &Value,
    ) -> Result<Result<Deleted, Option<coracle_store::KeyValue>>, Status> {
        let encoded = row.stored.encode(last);
        // Who watches an object that is deleted gracefully sees that its time is up before it is gone.
        let strategy = strategy::of(&row.stored).strategy;
        let is_graceful = strategy.grace_period_s(before, &DeleteOptions::default()).is_some();
        let is_shown = is_graceful && last != before;
        if is_shown {
            match self.put(row, key.bytes(), expected, &encoded, Transaction::default()).await? {
                TxnOutcome::Committed(revision) => expected = revision,
                TxnOutcome::Conflict(newer) => return Ok(Err(newer)),
            }
        }
        match self.remove(row, key, expected, before).await? {
            // A kubelet that saw it was faster.
            TxnOutcome::Conflict(None) if is_shown => Ok(TxnOutcome::Committed(expected).with(encoded, true)),
            outcome => Ok(outcome.with(encoded, true)),
        }
    }

    /// Has admission judge the deletion of an object, which has its version meanwhile; answers warnings.
    async fn admit_deletion(
        &self,
        row: &Arc<Row>,
        stored: &mut Value,
        revision: i64,
        user: &UserInfo,
        options: &DeleteOptions,
    ) -> Result<Vec<String>, Status> {
        let mut told = options.to_value();
        if let Some(seconds) = strategy::of(&row.stored).strategy.grace_period_s(stored, options) {
            told["gracePeriodSeconds"] = seconds.into();
        }
        meta::set(stored, "resourceVersion", revision.to_string());
        let (old, mut object) = (&*stored, stored.clone());
        let attributes = Attributes {
            operation: Operation::Delete,
            row,
            subresource: "",
            namespace: meta::namespace(old),
            name: if options.is_listed { "" } else { meta::name(old) },
            prefix: "",
            user,
            dry_run: options.dry_run,
            options: &told,
            managers: &Value::Null,
            old: Some(old),
            notes: AdmissionOutput::default(),
        };
        self.0.admission.admit(&attributes, &mut object).await?;
        self.0.admission.validate(&attributes, &object).await?;
        let warnings = attributes.notes.into_warnings();
        meta::set(stored, "resourceVersion", Value::Null);
        Ok(warnings)
    }
}

impl TxnOutcome {
    /// The deletion that a successful write makes, or what was stored instead.
    fn with(self, stored: Stored, gone: bool) -> Result<Deleted, Option<coracle_store::KeyValue>> {
        match self {
            Self::Committed(revision) => {
                Ok(Deleted { body: stored.with_version(revision), gone, warnings: Vec::new() })
            }
            Self::Conflict(found) => Err(found),
        }
    }
}

/// Refuses a deletion that is meant for another object, or another version of this one.
pub(super) fn check_preconditions(
    row: &Row,
    name: &str,
    object: &Value,
    revision: i64,
    options: &DeleteOptions,
) -> Result<(), Status> {
    let refuse = |why: String| Status::conflict(&row.resource.group, &row.resource.kind, name, why);
    let uid = meta::uid(object);
    if let Some(wanted) = options.uid.as_deref().filter(|wanted| *wanted != uid) {
        return Err(refuse(format!(
            "the UID in the precondition ({wanted}) does not match the UID in record ({uid}). The object might have \
             been deleted and then recreated"
        )));
    }
    if let Some(wanted) =
        options.resource_version.as_deref().filter(|wanted| **wanted != revision.to_string())
    {
        return Err(refuse(format!(
            "the ResourceVersion in the precondition ({wanted}) does not match the ResourceVersion in record \
             ({revision}). The object might have been modified"
        )));
    }
    Ok(())
}
