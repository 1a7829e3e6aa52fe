//! Deletes a collection, object by object.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;

use crate::registry::options::{self, DeleteOptions};
use crate::registry::read::namespace_of;
use crate::registry::{Payload, Registry, Reply, selection};
use crate::request::Call;
use crate::resources::ResourceRow;
use crate::storage::Object;

/// Maximum number of concurrent deletions.
const CONCURRENCY_MAX: usize = 16;

impl Registry {
    /// DELETE of a collection: deletes each selected object; with a limit, only the first page.
    pub(in crate::registry) async fn delete_collection(
        &self,
        row: &Arc<ResourceRow>,
        call: &Call,
    ) -> Result<Reply, Status> {
        if row.resource.is_namespaced() {
            match call.info.namespace.as_deref() {
                None => return Err(Status::method_unknown()),
                // `namespaces//pods` would match all namespaces.
                Some("") => return Err(Status::bad_request("Namespace parameter required.")),
                Some(_) => {}
            }
        }
        let list_options = call.info.list_options()?;
        options::check_list(&list_options)?;
        let selection = selection::from_options(row, namespace_of(row, call), None, &list_options)?;
        let options = DeleteOptions { is_collection: true, ..DeleteOptions::from_call(call)? };
        options.reject_ignore_read_errors(
            "is not allowed with DELETECOLLECTION, try again after removing the option",
        )?;
        let (objects, meta) = self.list_page(row, &selection, &list_options).await?;
        for batch in objects.chunks(CONCURRENCY_MAX) {
            let mut deletions = Vec::with_capacity(batch.len());
            for object in batch {
                deletions.push(self.delete_listed(row, object, &call.user, &options));
            }
            for result in futures::future::join_all(deletions).await {
                result?;
            }
        }
        let warnings = self.strategy(row).warnings_on_delete(&options);
        Ok(Reply::ok(Payload::List(row.clone(), objects, meta)).with_warnings(warnings))
    }

    /// Deletes a listed object, ignoring 404.
    async fn delete_listed(
        &self,
        row: &Arc<ResourceRow>,
        object: &Object,
        user: &UserInfo,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let key = row.key(object.namespace(), object.name())?;
        match self.delete_object(row, &key, user, options).await {
            Err(status) if status.code != 404 => Err(status),
            _ => Ok(()),
        }
    }
}
