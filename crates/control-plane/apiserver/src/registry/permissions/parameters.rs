//! `admissionregistration.k8s.io`: a policy reads its parameters on its author's behalf, so the author must
//! be authorized to read them.

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta::text;
use coracle_api::resource::split_api_version;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::rbac::Target;
use serde_json::Value;

use crate::registry::Registry;
use crate::registry::strategy::{FieldAuthorization, Strategy, WriteRequest};

const GROUP: &str = "admissionregistration.k8s.io";

/// The strategy of validating and mutating admission policies.
pub(crate) struct PolicyStrategy;

impl Strategy for PolicyStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        if !is_valid || write.user.in_group(UserInfo::MASTERS) {
            return None;
        }
        Some(Box::pin(async move { Ok(authorize_policy(registry, write).await) }))
    }
}

/// The strategy of the bindings of admission policies.
pub(crate) struct PolicyBindingStrategy {
    /// The resource that `spec.policyName` refers to.
    pub(crate) policies: &'static str,
}

impl Strategy for PolicyBindingStrategy {
    fn authorize_fields<'a>(
        &self,
        registry: &'a Registry,
        write: &'a WriteRequest<'a>,
        is_valid: bool,
    ) -> Option<FieldAuthorization<'a>> {
        if !is_valid || write.user.in_group(UserInfo::MASTERS) {
            return None;
        }
        Some(Box::pin(authorize_binding(registry, write, self.policies)))
    }
}

/// Resolves a `paramKind` to group and plural, with `*` for what is unknown.
fn param_resource(registry: &Registry, kind: Option<&Value>) -> (String, String) {
    let parts =
        kind.and_then(|kind| Some((split_api_version(text(kind, "apiVersion"))?, text(kind, "kind"))));
    let Some(((group, version), kind)) = parts else { return ("*".to_owned(), "*".to_owned()) };
    let index = registry.resources();
    let plural = index.by_kind(group, version, kind).map_or("*", |row| &row.resource.plural);
    (group.to_owned(), plural.to_owned())
}

async fn authorize_policy(registry: &Registry, write: &WriteRequest<'_>) -> FieldErrors {
    let Some(kind) = write.new.pointer("/spec/paramKind").filter(|_| write.changes("/spec/paramKind")) else {
        return FieldErrors::new();
    };
    let (group, plural) = param_resource(registry, Some(kind));
    // Every object of every namespace.
    let target = Target::Resource {
        group: &group,
        plural: &plural,
        subresource: None,
        namespace: Some("*"),
        name: Some("*"),
    };
    if write.is_authorized(registry, "get", target).await {
        return FieldErrors::new();
    }
    let detail = format!(
        "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        write.user.name,
        text(kind, "kind"),
        text(kind, "apiVersion")
    );
    vec![FieldError::forbidden("spec.paramKind", detail)]
}

async fn authorize_binding(
    registry: &Registry,
    write: &WriteRequest<'_>,
    policies: &str,
) -> Result<FieldErrors, Status> {
    let is_new = write.changes("/spec/paramRef") || write.changes("/spec/policyName");
    let Some(reference) = write.new.pointer("/spec/paramRef").filter(|_| is_new) else {
        return Ok(FieldErrors::new());
    };
    let policy = write.new.pointer("/spec/policyName").and_then(Value::as_str).unwrap_or_default();
    let policy = registry
        .lister()
        .get_cached_or_latest(GROUP, policies, "", policy)
        .await?
        .and_then(|policy| policy.value());
    let (group, plural) =
        param_resource(registry, policy.as_ref().and_then(|policy| policy.pointer("/spec/paramKind")));
    let given = |name: &str| Some(text(reference, name)).filter(|text| !text.is_empty());
    let namespace = given("namespace");
    let name = given("name");
    let verb = if name.is_some() { "get" } else { "list" };
    let target = Target::Resource { group: &group, plural: &plural, subresource: None, namespace, name };
    if write.is_authorized(registry, verb, target).await {
        return Ok(FieldErrors::new());
    }
    let detail = format!(
        "user {} does not have \"{verb}\" permission on the object referenced by paramRef",
        write.user.name
    );
    Ok(vec![FieldError::forbidden("spec.paramRef", detail)])
}
