//! Unsafe deletion of an object that cannot be decrypted or decoded (KEP-3926).
//!
//! The object's content is unknown, so finalizers, preconditions and admission do not apply. A readable object
//! is never deleted this way.

use coracle_api::field::FieldError;
use coracle_api::status::{Details, Status};
use coracle_authorization::rbac::Target;

use crate::registry::options::IGNORE_READ_ERRORS;
use crate::registry::read::namespace_of;
use crate::registry::{Registry, Reply, quotas};
use crate::request::Call;
use crate::resources::{ResourceRow, failure};
use crate::storage::{self, Codec as _, ObjectKey, Transaction, TxnOutcome};

/// The verb that the user needs in addition to `delete`.
const VERB: &str = "unsafe-delete-ignore-read-errors";

impl Registry {
    /// DELETE of one object with [`IGNORE_READ_ERRORS`].
    ///
    /// # Errors
    /// 403 without the [`VERB`] permission, 404 if the object does not exist, 422 if it is readable, and 409 if it
    /// changes concurrently.
    pub(super) async fn delete_corrupt(
        &self,
        row: &ResourceRow,
        key: &ObjectKey,
        call: &Call,
        dry_run: bool,
    ) -> Result<Reply, Status> {
        let group = &*row.resource.group;
        let plural = &*row.resource.plural;
        let name = key.name();
        let namespace = namespace_of(row, call);
        let target = Target::Resource { group, plural, subresource: None, namespace, name: Some(name) };
        if let Err(denial) = self.authorizer().require(&call.user, VERB, target).await {
            let detail = format!("not permitted to do {VERB:?}, reason: {}", denial.message);
            return Err(Status::forbidden(group, plural, name, detail));
        }
        let current = storage::get(&*self.0.storage.kv, key.bytes()).await?;
        let current = current.ok_or_else(|| failure::object_not_found(row, name))?;
        if row.stored.decode(&current).is_ok_and(|(stored, _)| stored.value().is_ok()) {
            let detail = "is exclusively used to delete corrupt object(s), try again by removing this option";
            return Err(Status::invalid(
                group,
                plural,
                name,
                vec![FieldError::invalid(IGNORE_READ_ERRORS, true, detail)],
            ));
        }
        if !dry_run {
            self.remove_corrupt(row, key, current.mod_revision).await?;
            tracing::warn!(resource = plural, namespace, name, user = %call.user.name, "deleted corrupt object");
            if let Err(status) = quotas::sync_namespace_quotas(self, namespace.unwrap_or_default()).await {
                tracing::warn!(namespace, %status, "failed to recalculate quota usage");
            }
        }
        let details = Details {
            name: name.to_owned(),
            group: group.to_owned(),
            kind: plural.to_owned(),
            ..Details::default()
        };
        Ok(Reply::status(200, &Status::success(Some(details))))
    }

    /// Removes the key and releases its allocations, if its mod revision is `expected`.
    async fn remove_corrupt(&self, row: &ResourceRow, key: &ObjectKey, expected: i64) -> Result<(), Status> {
        let strategy = self.strategy(row);
        let mut transaction = Transaction::default();
        let reservation = strategy.release_corrupt(self, key, &mut transaction).await?;
        if let Some(reservation) = &reservation {
            reservation.add_to(&mut transaction, &key.bytes());
        }
        let outcome = transaction.commit_delete(&*self.0.storage.kv, key.bytes(), expected).await?;
        let TxnOutcome::Committed(revision) = outcome else {
            return Err(failure::object_modified(row, key.name()));
        };
        if let Some(reservation) = reservation {
            reservation.commit();
        }
        self.0.storage.wait_for_cache(revision).await;
        strategy.after_write(self, key, None).await;
        Ok(())
    }
}
