//! ValidatingAdmissionPolicy (KEP-3488) and MutatingAdmissionPolicy (KEP-3962): which policies
//! concern a write, with which parameters, and what their expressions know.
//!
//! Compiled policies are kept by name until they change. The worst case of an expression is found
//! before it runs, so none can hold up the server; see `coracle_machinery::cel`.

mod cel_authorizer;
mod mutating;
mod params;
mod scope;
mod validating;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::Gvk;
use coracle_api::meta;
use coracle_api::schema::Schema;
use coracle_api::status::Status;
use coracle_machinery::cel::{Program, Type};
use coracle_machinery::managed;
use coracle_plan::admission::matching::{Request, matches_request};
use serde_json::Value;

use crate::admission::compiled::CompileCache;
use crate::admission::{Attributes, Handles, Operation, items};
use crate::resources::{InternalObject, ResourceRow, ServedObject};
use crate::storage::{Codec as _, Object};

use params::{ParamsError, resolve_params};

pub(super) use mutating::Mutating;
pub(super) use scope::Scope;
pub(super) use validating::Validating;

/// Where policies and webhooks are registered.
pub(super) const GROUP: &str = "admissionregistration.k8s.io";

/// The webhooks of the group. Its other resources no policy judges, or a wrong one could not be repaired.
const WEBHOOKS: [&str; 2] = ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"];

/// What expressions may name; those without a value are absent.
const VARIABLES: [&str; 7] =
    ["object", "oldObject", "request", "authorizer", "namespaceObject", "params", "variables"];

/// A policy whose expressions are compiled.
pub(super) struct Policy {
    pub(super) name: String,
    pub(super) spec: Value,
    /// By expression: compiled, or what the compiler says, which is shown to whoever needs the expression.
    programs: HashMap<String, Result<Program, String>>,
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

    /// Whether a failure refuses the request.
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

/// A policy that concerns a write, by one of its bindings and with one of its parameters.
pub(super) struct PolicyInvocation {
    pub(super) policy: Arc<Policy>,
    pub(super) binding: Value,
    /// The resource by which the rules took the write.
    pub(super) matched: Arc<ResourceRow>,
    /// The namespace of the object; null for what has none.
    pub(super) namespace: Value,
    /// The parameters, or why there are none.
    pub(super) params: Result<Value, ParamsError>,
}

impl PolicyInvocation {
    /// What is stored, as the rules that took the write name it; null where there is nothing, or no way to
    /// that form.
    pub(super) fn old_object(&self, attributes: &Attributes<'_>) -> Value {
        attributes.old.map(|old| self.to_matched_version(attributes, old.clone())).unwrap_or_default()
    }

    /// The object that a write makes, in the same form and with its managers; null for a deletion.
    pub(super) fn new_object(&self, attributes: &Attributes<'_>, object: &Value) -> Value {
        if attributes.operation == Operation::Delete {
            return Value::Null;
        }
        let mut object = object.clone();
        if !attributes.managed_fields.is_null() {
            meta::set(&mut object, "managedFields", attributes.managed_fields.clone());
        }
        self.to_matched_version(attributes, object)
    }

    /// Schema and kind of [`PolicyInvocation::new_object`].
    ///
    /// # Errors
    /// 500 for connections, of which nothing can be changed.
    fn object_type<'a>(&'a self, attributes: &'a Attributes<'_>) -> Result<(&'a Schema, Gvk), Status> {
        let own = attributes.internal_type()?;
        if attributes.subresource_type().is_some() {
            return Ok(own);
        }
        Ok((self.matched.schema.get()?, self.matched.resource.gvk()))
    }

    /// The form that the server works on, of what somebody has made of [`PolicyInvocation::new_object`].
    ///
    /// # Errors
    /// When there is no way to it.
    pub(super) fn to_internal(
        &self,
        attributes: &Attributes<'_>,
        mut served: Value,
    ) -> Result<Value, Status> {
        if !attributes.managed_fields.is_null() {
            meta::set(&mut served, "managedFields", Value::Null);
        }
        if !attributes.row.is_custom() {
            return Ok(self.matched.to_internal(ServedObject(served))?.0);
        }
        if attributes.subresource_type().is_some() {
            return Ok(served);
        }
        // What the server works on of a custom resource is what is served.
        Ok(attributes.row.convert_from(&self.matched, InternalObject(served))?.0)
    }

    fn to_matched_version(&self, attributes: &Attributes<'_>, mut object: Value) -> Value {
        managed::parse_fields_v1(&mut object);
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

    /// Whether a write is judged at all: questions about tokens and rights are not.
    pub(super) fn applies_to(attributes: &Attributes<'_>) -> bool {
        let resource = &attributes.row.resource;
        resource.is_stored() && (resource.group != GROUP || WEBHOOKS.contains(&&*resource.plural))
    }

    /// The policies that concern a write, in the order of their names.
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
        // Boxed, like what is done with the cases: every write asks, and hardly any is concerned.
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

/// The namespace of the object; null for what has none.
pub(super) async fn namespace_of(attributes: &Attributes<'_>, handles: &Handles) -> Result<Value, Status> {
    if attributes.namespace.is_empty() {
        return Ok(Value::Null);
    }
    let found = handles.lister.lookup("", "namespaces", "", attributes.namespace).await?;
    Ok(found.and_then(|namespace| namespace.value()).unwrap_or_default())
}

/// The resource by which `chosen`, a `MatchResources`, takes a write: the request's own, or another
/// version or group that shows the same objects.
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
        let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
        matches_request(criteria, &Request { group, version, plural, ..request })
    });
    other.cloned()
}

/// The items of a list of a policy's spec.
fn spec_items<'a>(policy: &'a Policy, key: &str) -> &'a [Value] {
    items(&policy.spec, key)
}
