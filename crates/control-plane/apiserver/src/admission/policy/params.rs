//! The parameters that a binding gives its policy.

use coracle_api::meta;
use coracle_api::selector::LabelSelector;
use coracle_api::status::Status;
use serde_json::Value;

use crate::admission::{Attributes, Handles};

/// A failure to resolve a binding's parameters, worded as in kube-apiserver.
#[derive(Debug, thiserror::Error)]
pub(in crate::admission) enum ParamsError {
    #[error("failed to find resource referenced by paramKind: '{api_version}, Kind={kind}'")]
    UnknownKind { api_version: String, kind: String },
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    UnexpectedNamespace,
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    NoNamespace,
    #[error("paramRef.selector is invalid")]
    Selector,
    #[error("no params found for policy binding with `Deny` parameterNotFoundAction")]
    NotFound,
    /// The storage read failed.
    #[error(transparent)]
    Lookup(#[from] Status),
}

/// Resolves a binding's `paramRef`. Returns a single null if there are no parameters.
///
/// # Errors
/// If the reference is invalid or cannot be resolved.
pub(super) async fn resolve_params(
    policy: &Value,
    binding: &Value,
    attributes: &Attributes<'_>,
    handles: &Handles,
) -> Result<Vec<Value>, ParamsError> {
    let (Some(kind), Some(reference)) = (
        policy.get("paramKind").filter(|kind| !kind.is_null()),
        binding.pointer("/spec/paramRef").filter(|reference| !reference.is_null()),
    ) else {
        return Ok(vec![Value::Null]);
    };
    let api_version = meta::text(kind, "apiVersion");
    let kind = meta::text(kind, "kind");
    let index = handles.lister.resources();
    let mut rows = index.rows().filter(|row| row.api_version == api_version && row.resource.kind == kind);
    let unknown = || ParamsError::UnknownKind { api_version: api_version.to_owned(), kind: kind.to_owned() };
    let row = rows.next().ok_or_else(unknown)?;
    let group = &*row.resource.group;
    let plural = &*row.resource.plural;
    let named = meta::text(reference, "namespace");
    let namespace = match (row.resource.is_namespaced(), named) {
        (false, "") => "",
        (false, _) => return Err(ParamsError::UnexpectedNamespace),
        (true, "") if attributes.namespace.is_empty() => return Err(ParamsError::NoNamespace),
        (true, "") => attributes.namespace,
        (true, named) => named,
    };
    let found: Vec<Value> = match meta::text(reference, "name") {
        "" => {
            let selector = reference.get("selector").unwrap_or(&Value::Null);
            let selector = LabelSelector::from_json(selector).map_err(|_| ParamsError::Selector)?;
            let all = handles.lister.list(group, plural).await?;
            let within = all.iter().filter(|object| namespace.is_empty() || object.namespace() == namespace);
            within
                .filter(|object| selector.matches_with(|key| object.attributes.label(key)))
                .filter_map(|o| o.value())
                .collect()
        }
        name => {
            let object = handles.lister.get_cached_or_latest(group, plural, namespace, name).await?;
            object.and_then(|object| object.value()).into_iter().collect()
        }
    };
    if found.is_empty() && meta::text(reference, "parameterNotFoundAction") == "Deny" {
        return Err(ParamsError::NotFound);
    }
    Ok(found)
}
