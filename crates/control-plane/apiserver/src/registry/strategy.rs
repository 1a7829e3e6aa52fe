//! The hooks through which a kind takes part in the generic registry, and the types that they exchange.
//!
//! This module imports neither a kind nor a verb, so both can depend on it. The table that gives each kind its
//! strategy is in `kinds.rs`.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use coracle_api::field::FieldErrors;
use coracle_api::resource::Subresource;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_store::Kv;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::registry::options::DeleteOptions;
use crate::registry::{Registry, Reply, StartError};
use crate::request::{Call, Verb};
use crate::resources::ResourceRow;
use crate::storage::{ObjectKey, StorageError, Transaction};

/// Per-kind hooks into writes. The defaults suit ordinary kinds.
///
/// Each registry constructs its own strategies, so a kind keeps its state in its strategy's fields.
pub(crate) trait Strategy: Any + Send + Sync {
    /// Loads the kind's state before the registry serves. Tasks that it spawns end with `shutdown`.
    ///
    /// # Errors
    /// [`StartError`] if the store fails or holds undecodable objects.
    fn start<'a>(
        &'a self,
        _registry: &'a Registry,
        _shutdown: CancellationToken,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Runs once in the background after every kind has started. Requests do not wait for it.
    fn post_start<'a>(&'a self, _registry: &'a Registry) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }

    /// Completes a new object after mutating admission, before validation. Runs for dry runs and retries too.
    fn prepare_for_create(&self, _object: &mut Value, _user: &UserInfo) {}

    /// Adjusts an object after an update of `part`.
    fn prepare_for_update(&self, _part: ObjectPart, _new: &mut Value, _old: &Value) {}

    /// Checks the permissions that a client's write needs beyond its verb; `None` if it needs none. Runs between
    /// validation, whose outcome is `is_valid`, and validating admission.
    fn authorize_fields<'a>(
        &self,
        _registry: &'a Registry,
        _write: &'a WriteRequest<'a>,
        _is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        None
    }

    /// Warnings for a client that writes the object.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Whether a create can conflict with another server's allocations, and should then be retried.
    fn may_conflict(&self) -> bool {
        false
    }

    /// Reserves the allocations needed to go from `old` to `new`. `new` is `None` on delete.
    ///
    /// # Errors
    /// If allocation fails.
    fn reserve<'a>(
        &'a self,
        _registry: &'a Registry,
        _old: Option<&'a Value>,
        _new: Option<&'a mut Value>,
        _dry_run: bool,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move { Ok(None) })
    }

    /// Adds the writes that must commit atomically with the change from `old` to `new`. It must do nothing
    /// else: the transaction may never commit.
    ///
    /// # Errors
    /// If they cannot be built.
    fn extend_transaction(
        &self,
        _registry: &Registry,
        _old: Option<&Value>,
        _new: Option<&Value>,
        _transaction: &mut Transaction,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Adds the writes that release the allocations of a corrupt object, of which only the key is known.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn release_corrupt<'a>(
        &'a self,
        _registry: &'a Registry,
        _key: &'a ObjectKey,
        _transaction: &'a mut Transaction,
    ) -> BoxFuture<'a, Result<Option<Box<dyn Reservation>>, Status>> {
        Box::pin(async move { Ok(None) })
    }

    /// Runs after a committed write; `new` is `None` after a deletion.
    fn after_write<'a>(
        &'a self,
        _registry: &'a Registry,
        _key: &'a ObjectKey,
        _new: Option<&'a Value>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }

    /// Rejects the deletion of a protected object.
    ///
    /// # Errors
    /// 403.
    fn check_delete(&self, _name: &str) -> Result<(), Status> {
        Ok(())
    }

    /// Overrides how the object is deleted; `None` uses the generic logic.
    fn begin_delete(&self, _object: &mut Value, _now: Timestamp) -> Option<DeleteAction> {
        None
    }

    /// The deletion grace period; `None` for kinds that are not deleted gracefully.
    fn grace_period_s(&self, _object: &Value, _options: &DeleteOptions) -> Option<i64> {
        None
    }

    /// Whether no kind-specific finalizer blocks the removal of a terminating object.
    fn is_finalized(&self, _object: &Value) -> bool {
        true
    }

    /// Warnings for a client that deletes the object.
    fn warnings_on_delete(&self, _options: &DeleteOptions) -> Vec<String> {
        Vec::new()
    }

    /// Handles a resource without storage (`subresource` is `None`) or an action subresource. `None` if there
    /// is no handler.
    fn handle_virtual<'a>(
        &self,
        _registry: &'a Registry,
        _row: &'a Arc<ResourceRow>,
        _subresource: Option<&'a Subresource>,
        _call: &'a Call,
    ) -> Option<BoxFuture<'a, Result<Reply, Status>>> {
        None
    }
}

/// Resources that a strategy reserves for one write attempt, such as a Service's cluster IPs and node ports.
/// Dropping the reservation without a commit rolls it back.
pub(crate) trait Reservation: Send + Sync {
    /// Adds the claims to the write of the object at `owner`.
    fn add_to(&self, transaction: &mut Transaction, owner: &Bytes);

    /// Reloads the claims after a conflict with another server.
    ///
    /// # Errors
    /// The store's error, if the read fails.
    fn refresh<'a>(&'a self, kv: &'a dyn Kv) -> BoxFuture<'a, Result<(), StorageError>>;

    /// Keeps the new allocations and releases the freed ones, after a successful write.
    fn commit(self: Box<Self>);
}

/// Yields the fields that the user may not set, which are reported ahead of validation errors, or a `Status` that
/// is returned in their place.
pub(crate) type FieldAuthorization<'a> = BoxFuture<'a, Result<FieldErrors, Status>>;

/// A write of an object.
pub(crate) struct WriteRequest<'a> {
    pub(super) row: &'a ResourceRow,
    pub(super) part: ObjectPart,
    /// The request's verb.
    pub(super) verb: Verb,
    pub(super) user: &'a UserInfo,
    pub(super) namespace: &'a str,
    pub(super) new: &'a Value,
    /// The stored object; `None` on create.
    pub(super) old: Option<&'a Value>,
}

/// The subresource, or main resource, that an update targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectPart {
    /// Everything but the status.
    Object,
    /// The replica count, through a Scale.
    Scale,
    /// The status.
    Status,
    /// One of the kind's own `update_subresources`, by name.
    Subresource(&'static str),
    /// A server-side update (binding, deletion timestamp), which skips admission and validation.
    Server,
}

impl ObjectPart {
    /// The name of the subresource.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Object | Self::Server => "",
            Self::Scale => "scale",
            Self::Status => "status",
            Self::Subresource(name) => name,
        }
    }
}

/// The storage operation that a delete requires.
pub(crate) enum DeleteAction {
    /// None: the object is already terminating.
    Unchanged,
    /// Store the object, marked as terminating.
    Mark(Value),
    /// Remove it; this is its last state.
    Remove(Value),
}
