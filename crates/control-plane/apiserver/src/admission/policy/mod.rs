//! ValidatingAdmissionPolicy (KEP-3488) and MutatingAdmissionPolicy (KEP-3962): policy matching, parameters
//! and CEL variables.
//!
//! Compiled policies are cached by name until they change.

mod cel_authorizer;
mod mutating;
mod params;
mod scope;
mod validating;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_api::{Gvk, meta};
use coracle_api_semantics::cel::{CompileError, Program, Type};
use coracle_api_semantics::managed;
use serde_json::Value;

pub(super) use self::mutating::Mutating;
use self::params::{ParamsError, resolve_params};
pub(super) use self::scope::Scope;
pub(super) use self::validating::Validating;
use crate::admission::compiled::CompileCache;
use crate::admission::plan::matching::{Request, matches_request};
use crate::admission::{Attributes, GROUP, Handles, Operation, items};
use crate::resources::{InternalObject, ResourceRow, ServedObject};
use crate::storage::{Codec as _, Object};

/// The group's only resources that policies apply to. The rest are exempt, so a broken policy can be fixed.
const WEBHOOKS: [&str; 2] = ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"];

/// The variables declared to CEL. Those without a value are left unbound.
const VARIABLES: [&str; 7] =
    ["object", "oldObject", "request", "authorizer", "namespaceObject", "params", "variables"];

/// A policy whose expressions are compiled.
pub(super) struct Policy {
    pub(super) name: String,
    pub(super) spec: Value,
    /// Programs by source text. A compile error is reported when the expression is evaluated.
    programs: HashMap<String, Result<Program, CompileError>>,
}

impl Policy {
    pub(super) fn new(object: &Value) -> Self {
        let spec = object.get("spec").cloned().unwrap_or_default();
        let mut sources = Vec::new();
        collect_expressions(&spec, &mut sources);
        let known = VARIABLES.map(|name| (name, Type::Dyn));
        let programs = sources.into_iter().map(|source| {
            let program = Program::compile(&source, &known);
            (source, program)
        });
        Self { name: meta::name(object).to_owned(), programs: programs.collect(), spec }
    }

    /// Whether an error rejects the request (`failurePolicy: Fail`).
    pub(super) fn fails_closed(&self) -> bool {
        meta::text(&self.spec, "failurePolicy") != "Ignore"
    }
}

/// Collects every expression below a value.
fn collect_expressions(value: &Value, sources: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_str() {
                    Some(source) if name == "expression" || name.ends_with("Expression") => {
                        sources.push(source.to_owned());
                    }
                    _ => collect_expressions(value, sources),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_expressions(item, sources)),
        _ => {}
    }
}

/// A policy that matches a request, with one binding and one parameter object.
pub(super) struct PolicyInvocation {
    pub(super) policy: Arc<Policy>,
    pub(super) binding: Value,
    /// The resource that the rules matched.
    pub(super) matched: Arc<ResourceRow>,
    /// The object's Namespace; null if cluster-scoped.
    pub(super) namespace: Value,
    /// The parameters, or why there are none.
    pub(super) params: Result<Value, ParamsError>,
}

impl PolicyInvocation {
    /// The stored object in the matched version; null if there is none or conversion fails.
    pub(super) fn old_object(&self, attributes: &Attributes<'_>) -> Value {
        let Some(mut old) = attributes.old.cloned() else { return Value::Null };
        managed::parse_fields_v1(&mut old);
        self.to_matched_version(attributes, old)
    }

    /// The new object in the matched version, with `managedFields`; null on delete.
    pub(super) fn new_object(&self, attributes: &Attributes<'_>, object: &Value) -> Value {
        if attributes.operation == Operation::Delete {
            return Value::Null;
        }
        let mut object = object.clone();
        attributes.add_managed_fields(&mut object);
        self.to_matched_version(attributes, object)
    }

    /// Schema and kind of [`PolicyInvocation::new_object`].
    ///
    /// # Errors
    /// 500 if the schema is missing.
    pub(super) fn object_type<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
    ) -> Result<(&'a Schema, Gvk), Status> {
        let own = attributes.internal_type()?;
        if attributes.subresource_type().is_some() {
            return Ok(own);
        }
        Ok((self.matched.schema.get()?, self.matched.resource.gvk()))
    }

    /// Converts a mutated [`PolicyInvocation::new_object`] back to the internal form.
    ///
    /// # Errors
    /// If conversion fails.
    pub(super) fn to_internal(&self, attributes: &Attributes<'_>, served: Value) -> Result<Value, Status> {
        if !attributes.row.is_custom() {
            return Ok(self.matched.to_internal(ServedObject(served))?.0);
        }
        if attributes.subresource_type().is_some() {
            return Ok(served);
        }
        // A custom resource's internal form is its served form.
        Ok(attributes.row.convert_from(&self.matched, InternalObject(served))?.0)
    }

    fn to_matched_version(&self, attributes: &Attributes<'_>, object: Value) -> Value {
        // The Scale of a custom object is the same in all of its versions.
        if attributes.row.is_custom() && attributes.subresource_type().is_some() {
            return object;
        }
        self.matched.convert_from(attributes.row, InternalObject(object)).unwrap_or_default().0
    }
}

/// The policies of one kind.
pub(super) struct Policies {
    plural: &'static str,
    bindings: &'static str,
    compiled: CompileCache<Policy>,
}

impl Policies {
    fn new(plural: &'static str, bindings: &'static str) -> Self {
        Self { plural, bindings, compiled: CompileCache::default() }
    }

    /// Whether policies apply to a request. Token and access reviews are exempt, as are policies and
    /// bindings.
    pub(super) fn applies_to(attributes: &Attributes<'_>) -> bool {
        let resource = &attributes.row.resource;
        resource.is_stored() && (resource.group != GROUP || WEBHOOKS.contains(&&*resource.plural))
    }

    /// Returns the invocations that match a request, ordered by policy name.
    async fn invocations(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        handles: &Handles,
    ) -> Result<Vec<PolicyInvocation>, Status> {
        let stored = handles.lister.list(GROUP, self.plural).await?;
        if stored.is_empty() {
            return Ok(Vec::new());
        }
        // Boxed to keep the future small: every write gets here, and few match a policy.
        Box::pin(self.match_policies(&stored, attributes, object, handles)).await
    }

    async fn match_policies(
        &self,
        stored: &[Arc<Object>],
        attributes: &Attributes<'_>,
        object: &Value,
        handles: &Handles,
    ) -> Result<Vec<PolicyInvocation>, Status> {
        let bindings = handles.lister.list(GROUP, self.bindings).await?;
        let bindings: Vec<Value> = bindings.iter().filter_map(|binding| binding.value()).collect();
        let namespace = namespace_of(attributes, handles).await?;
        let mut invocations = Vec::new();
        for policy in self.compiled.get_or_compile(stored, Policy::new) {
            let Some(matched_row) =
                match_resource(policy.spec.get("matchConstraints"), attributes, object, &namespace, handles)
            else {
                continue;
            };
            let own = |binding: &&Value| {
                let spec = binding.get("spec").unwrap_or(&Value::Null);
                meta::text(spec, "policyName") == policy.name
                    && match_resource(spec.get("matchResources"), attributes, object, &namespace, handles)
                        .is_some()
            };
            for binding in bindings.iter().filter(own) {
                let found = resolve_params(&policy.spec, binding, attributes, handles).await;
                let found =
                    found.map_or_else(|error| vec![Err(error)], |all| all.into_iter().map(Ok).collect());
                invocations.extend(found.into_iter().map(|params| PolicyInvocation {
                    policy: policy.clone(),
                    binding: binding.clone(),
                    matched: matched_row.clone(),
                    namespace: namespace.clone(),
                    params,
                }));
            }
        }
        Ok(invocations)
    }
}

/// Looks up the object's Namespace; null if there is none.
pub(super) async fn namespace_of(attributes: &Attributes<'_>, handles: &Handles) -> Result<Value, Status> {
    if attributes.namespace.is_empty() {
        return Ok(Value::Null);
    }
    let found = handles.lister.get_cached_or_latest("", "namespaces", "", attributes.namespace).await?;
    Ok(found.and_then(|namespace| namespace.value()).unwrap_or_default())
}

/// Returns the resource by which `criteria`, a `MatchResources`, matches a request: the request's own, or an
/// equivalent one in another version or group.
pub(super) fn match_resource(
    criteria: Option<&Value>,
    attributes: &Attributes<'_>,
    object: &Value,
    namespace: &Value,
    handles: &Handles,
) -> Option<Arc<ResourceRow>> {
    let index = handles.lister.resources();
    let own = &attributes.row.resource;
    let is_exact = criteria.is_some_and(|criteria| meta::text(criteria, "matchPolicy") == "Exact");
    let request = Request {
        operation: attributes.operation.as_str(),
        group: &own.group,
        version: &own.version,
        plural: &own.plural,
        subresource: attributes.subresource,
        name: attributes.name,
        namespace: Some(namespace).filter(|namespace| !namespace.is_null()),
        object: (attributes.operation != Operation::Delete).then_some(object),
        old: attributes.old,
    };
    let row = index.find(&own.group, &own.version, &own.plural)?;
    if matches_request(criteria, &request) {
        return Some(row.clone());
    }
    let mut others = index.rows().filter(|other| !is_exact && other.stored.path() == row.stored.path());
    let other = others.find(|other| {
        let resource = &other.resource;
        let group = &*resource.group;
        let version = &*resource.version;
        let plural = &*resource.plural;
        matches_request(criteria, &Request { group, version, plural, ..request })
    });
    other.cloned()
}

/// The items of a list of a policy's spec.
fn spec_items<'a>(policy: &'a Policy, key: &str) -> &'a [Value] {
    items(&policy.spec, key)
}
