//! Label and field selection for list, watch and deletecollection.

use std::sync::Arc;

use coracle_api::selector::{FieldSelector, LabelSelector};
use coracle_api::status::Status;

use crate::request::ListOptions;
use crate::resources::ResourceRow;
use crate::storage::{Event, EventType, KeyScope, Object, OnCorrupt, SelectionPredicate};

/// Objects converted per batch when filtering on the served version.
const CONVERSION_BATCH: usize = 200;

/// A request's selectors, split by where they are evaluated.
#[derive(Debug, Clone)]
pub(super) struct Selection {
    /// Evaluated by storage, on the stored form.
    pub(super) stored: SelectionPredicate,
    /// Evaluated afterward on the served form, if the selectors require that.
    served: Option<SelectionPredicate>,
}

impl Selection {
    fn new(row: &ResourceRow, predicate: SelectionPredicate) -> Self {
        let has_own_fields = predicate.fields.terms.iter().any(|term| !term.field.starts_with("metadata."));
        let is_by_name = !has_own_fields && predicate.labels.is_everything();
        if is_by_name || !row.must_select_on_served(has_own_fields) {
            return Self { stored: predicate, served: None };
        }
        Self { stored: SelectionPredicate::everything(predicate.scope.clone()), served: Some(predicate) }
    }

    /// Whether storage evaluates the whole selection.
    pub(super) fn is_storage_only(&self) -> bool {
        self.served.is_none()
    }

    /// Filters storage's results on the served form. Returns the first `limit` matches, and whether more
    /// objects follow, matching or not.
    ///
    /// # Errors
    /// When an object cannot be converted to the row's version.
    pub(super) fn select_page(
        &self,
        row: &ResourceRow,
        objects: Vec<Arc<Object>>,
        limit: Option<usize>,
    ) -> Result<(Vec<Arc<Object>>, bool), Status> {
        let Some(served) = &self.served else { return Ok((objects, false)) };
        let mut selected = Vec::new();
        for batch in objects.chunks(CONVERSION_BATCH) {
            for (object, converted) in batch.iter().zip(&*row.served_all(batch)?) {
                if Some(selected.len()) == limit {
                    return Ok((selected, true));
                }
                if served.matches(converted) {
                    selected.push(object.clone());
                }
            }
        }
        Ok((selected, false))
    }

    /// The type with which a watch sees an event; `None` if it is filtered out.
    ///
    /// # Errors
    /// When an object cannot be converted to the row's version.
    pub(super) fn event_type(&self, row: &ResourceRow, event: &Event) -> Result<Option<EventType>, Status> {
        let Some(served) = &self.served else {
            let selects = |object: &Object| self.stored.is_in_scope(object) && self.stored.matches(object);
            return Ok(event.type_for(selects));
        };
        let selects = |object: &Option<Arc<Object>>| match object {
            Some(object) if self.stored.is_in_scope(object) => {
                row.served(object).map(|converted| served.matches(&converted))
            }
            _ => Ok(false),
        };
        Ok(EventType::of_change(selects(&event.old)?, selects(&event.new)?))
    }
}

/// Parses the selectors in `options`. `namespace` and `name` come from the request path.
///
/// # Errors
/// 400 for an invalid selector, an unsupported field, or a field selector that does not match the name in the
/// path.
pub(super) fn from_options(
    row: &ResourceRow,
    namespace: Option<&str>,
    name: Option<&str>,
    options: &ListOptions,
) -> Result<Selection, Status> {
    let labels = match &options.label_selector {
        Some(text) => LabelSelector::parse(text).map_err(|error| Status::bad_request(error.to_string()))?,
        None => LabelSelector::everything(),
    };
    let mut fields = match &options.field_selector {
        Some(text) => FieldSelector::parse(text).map_err(|error| Status::bad_request(error.to_string()))?,
        None => FieldSelector::default(),
    };
    check_fields(row, &fields)?;
    if !row.is_custom() {
        for term in &mut fields.terms {
            term.field = row.rules.stored_field(&term.field).into_owned();
        }
    }
    if name.is_some() && !fields.is_everything() && fields.required_value("metadata.name") != name {
        return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
    }
    let scope = scope(row, namespace, name, &fields);
    Ok(Selection::new(row, SelectionPredicate { labels, fields, scope, on_corrupt: OnCorrupt::Fail }))
}

/// Rejects unsupported field selectors. Kinds without selectable fields support name and namespace; other
/// kinds support namespace only if namespaced.
fn check_fields(row: &ResourceRow, fields: &FieldSelector) -> Result<(), Status> {
    if fields.is_everything() {
        return Ok(());
    }
    let own = row.selectable_field_names();
    let is_plain = own.is_empty() && !row.is_custom();
    let has_namespace = is_plain || row.resource.is_namespaced();
    for field in fields.terms.iter().map(|term| term.field.as_str()) {
        let is_known = match field {
            "metadata.name" => true,
            "metadata.namespace" => has_namespace,
            name => own.contains(&name) || own.contains(&&*row.rules.stored_field(name)),
        };
        if !is_known {
            return Err(Status::bad_request(if is_plain {
                format!(
                    "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                )
            } else {
                format!("field label not supported: {field}")
            }));
        }
    }
    Ok(())
}

fn scope(row: &ResourceRow, namespace: Option<&str>, name: Option<&str>, fields: &FieldSelector) -> KeyScope {
    let name = name.or_else(|| fields.required_value("metadata.name")).filter(|name| !name.is_empty());
    if !row.resource.is_namespaced() {
        return name.map_or(KeyScope::All, |name| KeyScope::Object(name.to_owned()));
    }
    let namespace =
        namespace.or_else(|| fields.required_value("metadata.namespace")).filter(|ns| !ns.is_empty());
    match (namespace, name) {
        (Some(namespace), Some(name)) => KeyScope::Object(format!("{namespace}/{name}")),
        (Some(namespace), None) => KeyScope::Namespace(namespace.to_owned()),
        (None, _) => KeyScope::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::ResourceIndex;

    #[test]
    fn supports_kind_specific_field_selectors() {
        let index = ResourceIndex::builtin();
        let rows = [
            ("configmaps", None, "metadata.name=a,metadata.namespace=b", true),
            ("configmaps", None, "data.k=v", false),
            ("pods", None, "spec.host=a,spec.nodeName!=b,metadata.namespace=c", true),
            ("replicationcontrollers", None, "status.replicas=0", true),
            ("persistentvolumes", None, "metadata.namespace=a", true),
            ("nodes", None, "metadata.namespace=a", false),
            ("namespaces", None, "status.phase=Active", true),
            ("configmaps", Some("a"), "metadata.name=a", true),
            ("configmaps", Some("a"), "metadata.name=b", false),
            ("configmaps", Some("a"), "metadata.namespace=b", false),
        ];
        for (plural, name, fields, want) in rows {
            let row = index.find("", "v1", plural).unwrap();
            let options = ListOptions { field_selector: Some(fields.to_owned()), ..ListOptions::default() };
            assert_eq!(from_options(row, Some("b"), name, &options).is_ok(), want, "{plural} {fields}");
        }
    }
}
