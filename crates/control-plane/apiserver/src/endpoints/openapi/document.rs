//! Builds OpenAPI documents from resources and their schemas.
//!
//! Paths carry what clients look up in them: the kind of each operation
//! (`x-kubernetes-group-version-kind`), its action, the name by which generated clients call it
//! (`operationId`), and the query parameters of writes, by which kubectl finds out whether the server
//! validates fields.

use std::collections::HashMap;

use coracle_api::ServedApis;
use coracle_api::history::{Absence, Missing};
use coracle_api::resource::{Resource, Subresource};
use coracle_api::schema::openapi;
use serde_json::{Map, Value, json};

use super::{custom, swagger};
use crate::registry::returns_deleted_object;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
/// The template for the `apiVersion`, `kind` and `metadata` properties of custom resources.
const CONFIG_MAP: &str = "io.k8s.api.core.v1.ConfigMap";
const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
/// The definitions in `core/v1` whose `name` is optional in Kubernetes, but required in `k8s-openapi`.
const LOCAL_REFERENCES: [&str; 8] = [
    "ConfigMapEnvSource",
    "ConfigMapKeySelector",
    "ConfigMapProjection",
    "ConfigMapVolumeSource",
    "LocalObjectReference",
    "SecretEnvSource",
    "SecretKeySelector",
    "SecretProjection",
];

/// The inputs of one group version's document.
pub(super) struct GroupVersionResources {
    pub(super) resources: Vec<Resource>,
    /// CRDs by plural.
    pub(super) custom: HashMap<String, Value>,
}

/// The built-in definitions, with `metadata` made optional: requests may omit it, and reviews have none.
fn definitions(served: &ServedApis) -> Map<String, Value> {
    let mut definitions = openapi::definitions();
    if let Some(missing) = served.missing() {
        remove_newer(&mut definitions, missing);
    }
    for (name, definition) in &mut definitions {
        let Some(definition) = definition.as_object_mut() else { continue };
        let Some(required) = definition.get_mut("required").and_then(Value::as_array_mut) else { continue };
        let core_name = name.strip_prefix("io.k8s.api.core.v1.").unwrap_or_default();
        let optional = if LOCAL_REFERENCES.contains(&core_name) { "name" } else { "metadata" };
        required.retain(|field| field != optional || core_name == "Event");
        if required.is_empty() {
            definition.remove("required");
        }
    }
    definitions
}

/// Replaces the keywords of a definition that is a string or a number. `k8s-openapi` has those for CRDs.
fn set_scalar_type(definitions: &mut Map<String, Value>, name: &str, mut keywords: Value) {
    if let Some(definition) = definitions.get_mut(name) {
        keywords["description"] = definition["description"].take();
        *definition = keywords;
    }
}

/// Removes the kinds and fields that were added after the emulated release.
fn remove_newer(definitions: &mut Map<String, Value>, missing: &Missing) {
    definitions.retain(|name, _| !missing.lacks_kind(name));
    for (name, definition) in definitions {
        if let Some(properties) = definition.get_mut("properties").and_then(Value::as_object_mut) {
            let unknown = missing.fields(name).iter().filter(|field| field.1 == Absence::Unknown);
            unknown.for_each(|field| drop(properties.remove(field.0)));
        }
    }
}

/// The OpenAPI 3.0 document of a group version.
pub(super) fn v3(served: &ServedApis, source: &GroupVersionResources) -> Value {
    let mut definitions = definitions(served);
    let int_or_string =
        json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]});
    set_scalar_type(&mut definitions, INT_OR_STRING, int_or_string);
    set_scalar_type(&mut definitions, QUANTITY, json!({"oneOf": [{"type": "string"}, {"type": "number"}]}));
    let template = definitions.get(CONFIG_MAP).unwrap_or(&Value::Null);
    let mut schemas = Map::new();
    let mut paths = Map::new();
    let status = format!("{META}.Status");
    let options = format!("{META}.DeleteOptions");
    let list_meta = format!("{META}.ListMeta");
    let object_meta = format!("{META}.ObjectMeta");
    let mut roots = vec![status, options, list_meta, object_meta];
    for resource in &source.resources {
        let schema = schema_name(resource, source);
        let definition = source.custom.get(&*resource.plural);
        match definition {
            Some(definition) => {
                drop(schemas.insert(schema.clone(), custom::v3(resource, definition, template)))
            }
            None => roots.push(schema.clone()),
        }
        if resource.has_verb("list") {
            schemas.insert(list_name(&schema, resource), list_schema(&schema, resource, definition));
        }
        for sub in &resource.subresources {
            let (group, version) = subresource_group_version(resource, sub);
            roots.push(Resource::definition_name(group, version, &sub.kind));
        }
        let strategic = definition.is_none();
        add_paths(&mut paths, resource, &schema, strategic);
        if strategic && resource.has_verb("watch") {
            add_watches(&mut paths, resource);
            roots.push(format!("{META}.WatchEvent"));
        }
    }
    let roots: Vec<&str> = roots.iter().map(String::as_str).collect();
    for (name, definition) in openapi::reachable_definitions(&definitions, &roots) {
        schemas.entry(name).or_insert(definition);
    }
    json!({
        "openapi": "3.0.0",
        "info": { "title": "Kubernetes", "version": served.version().git_version() },
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

/// Builds the Swagger 2.0 document, with all built-in and `custom` definitions and paths, for older clients.
/// kubectl before 1.27 and Pulumi use its paths to detect dry-run support.
pub(super) fn v2(served: &ServedApis, custom: &[GroupVersionResources]) -> Value {
    let mut definitions = definitions(served);
    set_scalar_type(&mut definitions, INT_OR_STRING, json!({"format": "int-or-string", "type": "string"}));
    set_scalar_type(&mut definitions, QUANTITY, json!({"type": "string"}));
    let mut paths = Map::new();
    for resource in &served.resources().collect::<Vec<_>>() {
        if resource.has_verb("list") {
            definitions
                .insert(list_name(&resource.schema, resource), list_schema(&resource.schema, resource, None));
        }
        add_paths(&mut paths, resource, &resource.schema, true);
        if resource.has_verb("watch") {
            add_watches(&mut paths, resource);
        }
    }
    for source in custom {
        add_custom(&mut definitions, &mut paths, source);
    }
    paths.values_mut().for_each(|item| *item = swagger::path_item(item));
    let mut document = json!({
        "swagger": "2.0",
        "info": { "title": "Kubernetes", "version": served.version().git_version() },
        "paths": paths,
        "definitions": definitions,
    });
    to_v2(&mut document);
    let definitions = document["definitions"].as_object_mut().into_iter().flatten();
    definitions.for_each(|(_, definition)| swagger::prune_defaults(definition));
    document
}

fn add_custom(
    definitions: &mut Map<String, Value>,
    paths: &mut Map<String, Value>,
    source: &GroupVersionResources,
) {
    let template = definitions.get(CONFIG_MAP).cloned().unwrap_or_default();
    for resource in &source.resources {
        let Some(definition) = source.custom.get(&*resource.plural) else { continue };
        let name = schema_name(resource, source);
        definitions.insert(name.clone(), custom::v2(resource, definition, &template));
        definitions.insert(list_name(&name, resource), list_schema(&name, resource, Some(definition)));
        add_paths(paths, resource, &name, false);
    }
}

/// Rewrites references, and `allOf` with a single reference as that reference.
fn to_v2(value: &mut Value) {
    match value {
        Value::Object(object) => {
            let single = object.get("allOf").and_then(Value::as_array).filter(|all| all.len() == 1);
            if let Some(reference) = single.and_then(|all| all[0].get("$ref")).cloned() {
                object.remove("allOf");
                object.insert("$ref".to_owned(), reference);
            }
            if let Some(Value::String(reference)) = object.get_mut("$ref") {
                *reference = reference.replacen("#/components/schemas/", "#/definitions/", 1);
            }
            object.values_mut().for_each(to_v2);
        }
        Value::Array(items) => items.iter_mut().for_each(to_v2),
        _ => {}
    }
}

/// A resource's schema name. Custom resources reverse the group, as in `com.example.stable.v1.CronTab`.
fn schema_name(resource: &Resource, source: &GroupVersionResources) -> String {
    if !source.custom.contains_key(&*resource.plural) {
        return resource.schema.to_string();
    }
    let reversed: Vec<&str> = resource.group.rsplit('.').collect();
    format!("{}.{}.{}", reversed.join("."), resource.version, resource.kind)
}

/// The name of a resource's list schema.
fn list_name(schema: &str, resource: &Resource) -> String {
    format!("{}{}", schema.strip_suffix(&*resource.kind).unwrap_or(schema), resource.list_kind)
}

fn list_schema(schema: &str, resource: &Resource, definition: Option<&Value>) -> Value {
    let mut list = openapi::list_definition(schema, resource);
    if let Some(definition) = definition {
        custom::mark_selectable(&mut list, resource, definition);
    }
    list
}

pub(super) fn gvk(group: &str, version: &str, kind: &str) -> Value {
    json!({ "group": group, "version": version, "kind": kind })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The group and version of a subresource's kind.
fn subresource_group_version<'a>(resource: &'a Resource, sub: &'a Subresource) -> (&'a str, &'a str) {
    if sub.version.is_empty() { (&resource.group, &resource.version) } else { (&sub.group, &sub.version) }
}

/// The path prefix of a resource's group version.
fn base_path(resource: &Resource) -> String {
    let root =
        if resource.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", resource.group) };
    format!("{root}/{}", resource.version)
}

fn add_paths(paths: &mut Map<String, Value>, resource: &Resource, schema: &str, strategic: bool) {
    let base = base_path(resource);
    let namespaced = resource.is_namespaced();
    let scope = if namespaced { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{base}{scope}/{}", resource.plural);
    let own = gvk(&resource.group, &resource.version, &resource.kind);
    let list = list_name(schema, resource);
    let noun = format!("{}{}", if namespaced { "Namespaced" } else { "" }, resource.kind);
    let about = |named: bool, noun: String| Operations::new(resource, strategic, (namespaced, named), noun);

    let mut operations = about(false, noun.clone());
    operations.add(resource.has_verb("list"), "get", "list", &own, &list);
    operations.add(resource.has_verb("create"), "post", "post", &own, schema);
    operations.add(
        resource.has_verb("deletecollection"),
        "delete",
        "deletecollection",
        &own,
        &format!("{META}.Status"),
    );
    operations.into_path(paths, collection.clone());

    if namespaced && resource.has_verb("list") {
        let noun = format!("{}ForAllNamespaces", resource.kind);
        let mut everywhere = Operations::new(resource, strategic, (false, false), noun);
        everywhere.add(true, "get", "list", &own, &list);
        everywhere.into_path(paths, format!("{base}/{}", resource.plural));
    }

    let mut operations = about(true, noun.clone());
    operations.add(resource.has_verb("get"), "get", "get", &own, schema);
    operations.add(resource.has_verb("update"), "put", "put", &own, schema);
    operations.add(resource.has_verb("patch"), "patch", "patch", &own, schema);
    let status = format!("{META}.Status");
    let deleted = if returns_deleted_object(resource) { schema } else { status.as_str() };
    operations.add(resource.has_verb("delete"), "delete", "delete", &own, deleted);
    operations.into_path(paths, format!("{collection}/{{name}}"));

    for sub in &resource.subresources {
        let (group, version) = subresource_group_version(resource, sub);
        let kind = gvk(group, version, &sub.kind);
        let own = sub.kind == resource.kind && group == resource.group && version == resource.version;
        let body_schema =
            if own { schema.to_owned() } else { Resource::definition_name(group, version, &sub.kind) };
        let has = |verb: &str| sub.verbs.iter().any(|v| v == verb);
        // The kind of a connect subresource is its options type.
        let connects = sub.kind.ends_with("Options");
        let mut operations = about(true, format!("{noun}{}", capitalize(&sub.name)));
        for (verb, method) in
            [("get", "get"), ("create", "post"), ("update", "put"), ("patch", "patch"), ("delete", "delete")]
        {
            let action = if connects { "connect" } else { method };
            operations.add(has(verb), method, action, &kind, &body_schema);
        }
        operations.into_path(paths, format!("{collection}/{{name}}/{}", sub.name));
    }
}

/// Adds the deprecated `/watch/` paths. They are not published for custom resources.
fn add_watches(paths: &mut Map<String, Value>, resource: &Resource) {
    let base = base_path(resource);
    let namespaced = resource.is_namespaced();
    let kind = gvk(&resource.group, &resource.version, &resource.kind);
    let event = format!("{META}.WatchEvent");
    let mut add = |path: String, action: &str, about: (bool, bool), noun: String| {
        let mut operations = Operations::new(resource, true, about, noun);
        operations.add(true, "get", action, &kind, &event);
        operations.into_path(paths, format!("{base}/watch/{path}"));
    };
    let mut collection = resource.plural.to_string();
    let mut noun = resource.kind.to_string();
    if namespaced {
        add(collection.clone(), "watchlist", (false, false), format!("{noun}ListForAllNamespaces"));
        collection = format!("namespaces/{{namespace}}/{collection}");
        noun = format!("Namespaced{noun}");
    }
    add(collection.clone(), "watchlist", (namespaced, false), format!("{noun}List"));
    add(format!("{collection}/{{name}}"), "watch", (namespaced, true), noun);
}

/// The operations of one path.
struct Operations {
    item: Map<String, Value>,
    /// Whether the resource takes strategic merge patches. kubectl chooses its patch by this.
    strategic: bool,
    /// The group and version part of operation IDs: `AppsV1`.
    group_version: String,
    /// The resource part of operation IDs: `NamespacedDeploymentStatus`.
    noun: String,
}

impl Operations {
    fn new(resource: &Resource, strategic: bool, (namespaced, named): (bool, bool), noun: String) -> Self {
        let mut parameters = Vec::new();
        for (desired, name) in [(named, "name"), (namespaced, "namespace")] {
            if desired {
                parameters.push(json!({
                    "name": name, "in": "path", "required": true,
                    "schema": { "type": "string", "uniqueItems": true },
                }));
            }
        }
        parameters.push(query("pretty", "string"));
        let item = Map::from_iter([("parameters".to_owned(), Value::Array(parameters))]);
        Self { item, strategic, group_version: group_version_id(resource), noun }
    }

    /// The `operationId`, as kube-apiserver forms it.
    fn operation_id(&self, method: &str, action: &str) -> String {
        let group_version = &self.group_version;
        let noun = &self.noun;
        let verb = match action {
            "connect" => return format!("connect{group_version}{}{noun}", capitalize(method)),
            "deletecollection" => return format!("delete{group_version}Collection{noun}"),
            "get" => "read",
            "post" => "create",
            "put" => "replace",
            "watchlist" => "watch",
            other => other,
        };
        format!("{verb}{group_version}{noun}")
    }

    fn add(&mut self, present: bool, method: &str, action: &str, kind: &Value, schema: &str) {
        if !present {
            return;
        }
        let media = |schema: Value| json!({ "application/json": { "schema": schema } });
        let response = match action {
            "connect" => json!({ "*/*": { "schema": { "type": "string" } } }),
            _ => media(reference(schema)),
        };
        let mut operation = json!({
            "operationId": self.operation_id(method, action),
            "responses": { "200": { "description": "OK", "content": response } },
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": kind,
        });
        let (parameters, body) = match action {
            "list" | "deletecollection" | "watch" | "watchlist" => (LIST_PARAMETERS, None),
            "post" | "put" => (WRITE_PARAMETERS, Some(media(reference(schema)))),
            "patch" => {
                let any = || json!({ "schema": { "type": "object" } });
                let mut body = json!({
                    "application/apply-patch+yaml": any(),
                    "application/json-patch+json": any(),
                    "application/merge-patch+json": any(),
                });
                if self.strategic {
                    body["application/strategic-merge-patch+json"] = any();
                }
                (PATCH_PARAMETERS, Some(body))
            }
            "delete" => (DELETE_PARAMETERS, Some(media(reference(&format!("{META}.DeleteOptions"))))),
            _ => (&[][..], None),
        };
        if !parameters.is_empty() {
            operation["parameters"] = parameters.iter().map(|(name, ty)| query(name, ty)).collect();
        }
        if let Some(body) = body {
            operation["requestBody"] = json!({ "content": body, "required": action != "delete" });
        }
        self.item.insert(method.to_owned(), operation);
    }

    fn into_path(self, paths: &mut Map<String, Value>, path: String) {
        if self.item.len() > 1 {
            paths.insert(path, Value::Object(self.item));
        }
    }
}

/// A resource's group and version in camel case, with a leading digit dropped.
fn group_version_id(resource: &Resource) -> String {
    let group = if resource.group.is_empty() {
        "core"
    } else {
        resource.group.strip_suffix(".k8s.io").unwrap_or(&resource.group)
    };
    let group = group.strip_prefix(|first: char| first.is_ascii_digit()).unwrap_or(group);
    let words = group.split(['.', '-']).chain([&*resource.version]);
    words.map(capitalize).collect()
}

fn capitalize(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

const LIST_PARAMETERS: &[(&str, &str)] = &[
    ("allowWatchBookmarks", "boolean"),
    ("continue", "string"),
    ("fieldSelector", "string"),
    ("labelSelector", "string"),
    ("limit", "integer"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("sendInitialEvents", "boolean"),
    ("timeoutSeconds", "integer"),
    ("watch", "boolean"),
];
const WRITE_PARAMETERS: &[(&str, &str)] =
    &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string")];
const PATCH_PARAMETERS: &[(&str, &str)] =
    &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string"), ("force", "boolean")];
const DELETE_PARAMETERS: &[(&str, &str)] = &[
    ("dryRun", "string"),
    ("gracePeriodSeconds", "integer"),
    ("orphanDependents", "boolean"),
    ("propagationPolicy", "string"),
];

fn query(name: &str, ty: &str) -> Value {
    json!({ "name": name, "in": "query", "schema": { "type": ty, "uniqueItems": true } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    fn apps() -> Value {
        let resources = coracle_api::resource::builtin();
        let resources =
            resources.iter().filter(|r| r.group == "apps" && r.version == "v1").cloned().collect();
        v3(&ServedApis::default(), &GroupVersionResources { resources, custom: HashMap::new() })
    }

    #[test]
    fn paths_include_kinds_and_parameters() {
        let document = apps();
        assert_eq!(document["openapi"], "3.0.0");
        let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        assert_eq!(
            patch["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "version": "v1", "kind": "Deployment"})
        );
        assert!(patch["parameters"].as_array().unwrap().iter().any(|p| p["name"] == "fieldValidation"));
        let scale =
            &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}/scale"]["get"];
        assert_eq!(scale["x-kubernetes-group-version-kind"]["group"], "autoscaling");
        assert!(document["paths"]["/apis/apps/v1/deployments"]["get"].is_object());
    }

    #[test]
    fn operation_ids_match_upstream() {
        let document = v2(&ServedApis::default(), &[]);
        let rows = [
            ("/api/v1/namespaces/{namespace}/pods", "get", "listCoreV1NamespacedPod"),
            ("/api/v1/namespaces/{namespace}/pods", "delete", "deleteCoreV1CollectionNamespacedPod"),
            ("/api/v1/pods", "get", "listCoreV1PodForAllNamespaces"),
            ("/api/v1/namespaces/{namespace}/pods/{name}/exec", "post", "connectCoreV1PostNamespacedPodExec"),
            ("/api/v1/nodes/{name}", "put", "replaceCoreV1Node"),
            ("/api/v1/watch/pods", "get", "watchCoreV1PodListForAllNamespaces"),
            ("/api/v1/watch/namespaces/{namespace}/pods", "get", "watchCoreV1NamespacedPodList"),
            ("/api/v1/watch/namespaces/{namespace}/pods/{name}", "get", "watchCoreV1NamespacedPod"),
            ("/api/v1/watch/nodes", "get", "watchCoreV1NodeList"),
            (
                "/apis/apps/v1/namespaces/{namespace}/deployments/{name}/status",
                "get",
                "readAppsV1NamespacedDeploymentStatus",
            ),
            (
                "/apis/rbac.authorization.k8s.io/v1/clusterroles",
                "post",
                "createRbacAuthorizationV1ClusterRole",
            ),
        ];
        for (path, method, want) in rows {
            assert_eq!(document["paths"][path][method]["operationId"], want, "{path}");
        }
        let mut names = HashSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for operation in item.as_object().unwrap().values().filter(|operation| operation.is_object()) {
                let name = operation["operationId"].as_str().unwrap();
                assert!(names.insert(name), "{path}: duplicate {name}");
            }
        }
    }

    #[test]
    fn every_reference_has_its_definition() {
        let document = apps();
        let schemas = document["components"]["schemas"].as_object().unwrap();
        assert!(schemas.contains_key("io.k8s.api.apps.v1.Deployment"));
        assert!(schemas.contains_key("io.k8s.api.core.v1.PodSpec"));
        assert_refers_to_known(&document, "#/components/schemas/", schemas);
        let document = v2(&ServedApis::default(), &[]);
        assert_refers_to_known(&document, "#/definitions/", document["definitions"].as_object().unwrap());
    }

    fn assert_refers_to_known(document: &Value, root: &str, schemas: &Map<String, Value>) {
        let text = document.to_string();
        for piece in text.split(&format!("\"{root}")).skip(1) {
            let name = piece.split('"').next().unwrap();
            assert!(schemas.contains_key(name), "{name}");
        }
    }

    #[test]
    fn custom_definitions_keep_their_schema() {
        let mut resource = coracle_api::resource::find("apps", "v1", "deployments").unwrap().clone();
        resource.group = "stable.example.com".into();
        resource.plural = "crontabs".into();
        resource.kind = "CronTab".into();
        resource.list_kind = "CronTabList".into();
        resource.subresources.clear();
        let definition = json!({"spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": {
            "type": "object", "properties": {"spec": {"type": "object", "nullable": true}, "pod": {
                "type": "object", "x-kubernetes-embedded-resource": true}}}}}]}});
        let custom = HashMap::from([("crontabs".to_owned(), definition)]);
        let source = GroupVersionResources { resources: vec![resource], custom };
        let document = v3(&ServedApis::default(), &source);
        let schema = &document["components"]["schemas"]["com.example.stable.v1.CronTab"];
        assert_eq!(schema["properties"]["spec"]["type"], "object");
        for described in [&schema["properties"], &schema["properties"]["pod"]["properties"]] {
            assert!(described["apiVersion"]["description"].as_str().unwrap().starts_with("APIVersion"));
        }
        assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "CronTab");
        assert!(document["components"]["schemas"]["com.example.stable.v1.CronTabList"].is_object());
        let item = &document["paths"]["/apis/stable.example.com/v1/namespaces/{namespace}/crontabs/{name}"];
        assert_eq!(item["get"]["operationId"], "readStableExampleComV1NamespacedCronTab");
        let patches = item["patch"]["requestBody"]["content"].as_object().unwrap();
        assert!(patches.contains_key("application/merge-patch+json"));
        assert!(!patches.contains_key("application/strategic-merge-patch+json"), "kubectl would send one");
        assert!(document["paths"].get("/apis/stable.example.com/v1/watch/crontabs").is_none());
        let document = v2(&ServedApis::default(), &[source]);
        let old = &document["definitions"]["com.example.stable.v1.CronTab"]["properties"];
        assert_eq!(old["spec"].get("type"), None, "older clients do not support null");
        assert_eq!(old["pod"]["required"], json!(["kind", "apiVersion"]));
        assert_eq!(old["metadata"]["$ref"], format!("#/definitions/{META}.ObjectMeta"));
    }

    #[test]
    fn v2_includes_paths() {
        let document = v2(&ServedApis::default(), &[]);
        let item = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"];
        let dry_run = json!({"name": "dryRun", "in": "query", "type": "string", "uniqueItems": true});
        assert!(item["patch"]["parameters"].as_array().unwrap().contains(&dry_run));
        assert_eq!(item["patch"]["x-kubernetes-group-version-kind"]["kind"], "Pod");
        let pod = json!({"$ref": "#/definitions/io.k8s.api.core.v1.Pod"});
        assert_eq!(item["get"]["responses"]["200"]["schema"], pod);
        let body = json!({"name": "body", "in": "body", "required": true, "schema": pod});
        assert!(item["put"]["parameters"].as_array().unwrap().contains(&body));
        let exec = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"]["get"];
        assert_eq!(exec["x-kubernetes-action"], "connect");
        assert_eq!(exec["responses"]["200"]["schema"], json!({"type": "string"}));
    }

    #[test]
    fn objects_may_be_sent_without_metadata() {
        let known = &v2(&ServedApis::default(), &[])["definitions"];
        assert_eq!(known["io.k8s.api.core.v1.ConfigMap"].get("required"), None);
        assert_eq!(known["io.k8s.api.authorization.v1.SubjectAccessReview"]["required"], json!(["spec"]));
    }

    #[test]
    fn v2_references_definitions() {
        let mut value = json!({"a": {"allOf": [{"$ref": "#/components/schemas/x"}], "description": "d"}});
        to_v2(&mut value);
        assert_eq!(value, json!({"a": {"$ref": "#/definitions/x", "description": "d"}}));
    }
}
