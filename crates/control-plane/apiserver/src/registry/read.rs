//! Get and list.

use std::sync::Arc;

use coracle_api::status::Status;
use coracle_api_semantics::paging::Continue;

use crate::registry::selection::{self, Selection};
use crate::registry::{ListMeta, Payload, Registry, Reply, options};
use crate::request::{Call, ListOptions};
use crate::resources::{ResourceRow, failure};
use crate::storage::{Object, ObjectKey, VersionMatch};

impl Registry {
    /// GET of one object.
    pub(super) async fn get(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        if call.info.query.flag("export") == Some(true) {
            return Err(Status::bad_request(
                "the export parameter, deprecated since v1.14, is no longer supported",
            ));
        }
        let version_match = match call.info.query.non_empty("resourceVersion") {
            None => VersionMatch::MostRecent,
            Some(text) => match options::parse_resource_version(text)? {
                0 => VersionMatch::Any,
                version => VersionMatch::NotOlderThan(version),
            },
        };
        let key = object_key(row, call)?;
        let object = self.0.storage.get(&row.stored, &key, version_match).await?;
        let object = object.ok_or_else(|| failure::object_not_found(row, key.name()))?;
        if row.has_conversion_webhook() && !matches!(version_match, VersionMatch::Any) {
            // The webhook can have changed. kube-apiserver also reuses its results only for reads from the watch cache.
            return Ok(Reply::object(row, 200, object.body()));
        }
        Ok(Reply::ok(Payload::Cached(row.clone(), object)))
    }

    /// GET of a collection.
    pub(super) async fn list(&self, row: &Arc<ResourceRow>, call: &Call) -> Result<Reply, Status> {
        let options = call.info.list_options()?;
        options::check_list(&options)?;
        let selection = selection::from_options(row, namespace_of(row, call), None, &options)?;
        let (objects, meta) = self.list_page(row, &selection, &options).await?;
        Ok(Reply::ok(Payload::List(row.clone(), objects, meta)))
    }

    /// Lists the selected objects: all of them, or one page.
    pub(super) async fn list_page(
        &self,
        row: &ResourceRow,
        selection: &Selection,
        options: &ListOptions,
    ) -> Result<(Vec<Arc<Object>>, ListMeta), Status> {
        let (version_match, token) = options::resolve_list_version(options)?;
        let start = token.as_ref().map(|page| page.start.as_str());
        let limit = options::page_size(options);
        let storage_limit = limit.filter(|_| selection.is_storage_only());
        let page =
            self.0.storage.list(&row.stored, &selection.stored, version_match, start, storage_limit).await;
        let mut page = match page.map_err(Status::from) {
            Err(status) if status.code == 410 => {
                return Err(token.as_ref().map_or(status, Continue::expired_status));
            }
            other => other?,
        };
        if !selection.is_storage_only() {
            (page.objects, page.more) = selection.select_page(row, page.objects, limit)?;
            page.remaining = None;
        }
        let last = page.objects.last().filter(|_| page.more);
        let next = last.map(|last| Continue::after(page.revision, last.key_suffix()).encode());
        let meta = ListMeta { revision: page.revision, continue_token: next, remaining: page.remaining };
        Ok((page.objects, meta))
    }
}

/// The namespace that a call names; `None` for all, and for cluster-scoped kinds.
pub(super) fn namespace_of<'a>(row: &ResourceRow, call: &'a Call) -> Option<&'a str> {
    if row.resource.is_namespaced() { call.info.namespace.as_deref() } else { None }
}

/// The key of the object that a call names.
///
/// # Errors
/// 404 if the path does not fit the kind's scope, 400 for an invalid name.
pub(super) fn object_key(row: &ResourceRow, call: &Call) -> Result<ObjectKey, Status> {
    let name = call.info.name.as_deref().filter(|name| !name.contains('/'));
    let name = name.ok_or_else(failure::resource_not_found)?;
    let namespace = match (row.resource.is_namespaced(), call.info.namespace.as_deref()) {
        (true, Some(namespace)) => namespace,
        (false, None) => "",
        (false, Some(_)) if call.info.is_namespace() => "",
        _ => return Err(failure::resource_not_found()),
    };
    row.key(namespace, name)
}
