//! A CustomResourceDefinition as rows of the resource table.

use std::sync::{Arc, LazyLock};

use coracle_api::Version;
use coracle_api::meta::{self, text};
use coracle_api::resource::{Column, Resource, Scope, Str, Subresource};
use coracle_api_semantics::jsonpath::JsonPath;
use serde_json::Value;

use crate::outbound::Outbound;
use crate::registry::custom::conversion::{self, Webhook};
use crate::registry::custom::{flag, versions};
use crate::resources::schema::CustomSchema;
use crate::resources::{CrdInfo, ResourceRow, ScalePaths, SelectableFields, StoredKind};
use crate::storage::Encryption;

/// The verbs that custom resources support.
const VERBS: &[&str] = &["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];

/// The definitions that are served without a CustomResourceDefinition. Their names are empty, which no CRD's name is.
/// A CRD for one of their resources therefore has a name conflict, and replaces nothing.
static EMBEDDED: LazyLock<Vec<Value>> = LazyLock::new(|| {
    [&coracle_apps_types::definitions()[..], &coracle_upgrade_types::definitions()].concat()
});

/// Builds the rows of Coracle's own API groups.
pub(crate) fn embedded_rows(encryption: &Encryption, outbound: &Outbound) -> Vec<Arc<ResourceRow>> {
    EMBEDDED
        .iter()
        .flat_map(|definition| rows_of(definition, false, encryption, outbound, Version::CURRENT))
        .collect()
}

/// The definition of one of [`embedded_rows`].
pub(crate) fn embedded_definition(row: &ResourceRow) -> Option<&'static Value> {
    row.custom.as_ref().filter(|custom| custom.definition.is_empty())?;
    EMBEDDED.iter().find(|definition| definition["spec"]["names"]["plural"] == *row.resource.plural)
}

/// Builds one row for each served version of a CRD that has a schema.
pub(super) fn rows_of(
    definition: &Value,
    terminating: bool,
    encryption: &Encryption,
    outbound: &Outbound,
    release: Version,
) -> Vec<Arc<ResourceRow>> {
    let webhook = Webhook::from_spec(definition.get("spec").unwrap_or(&Value::Null), outbound);
    let Some(storage) = versions(definition).iter().find(|version| flag(version, "storage")) else {
        return Vec::new();
    };
    let Some(storage_schema) = schema_of(storage) else { return Vec::new() };
    let stored = stored_kind(definition, storage, storage_schema.clone(), webhook.is_none(), encryption);
    // Objects left in an earlier storage version need conversion even to the current one.
    let stored_versions = definition.pointer("/status/storedVersions").and_then(Value::as_array);
    let is_mixed = stored_versions.into_iter().flatten().any(|version| Some(version) != storage.get("name"));
    let mut rows = Vec::new();
    for version in versions(definition).iter().filter(|version| flag(version, "served")) {
        // Schemas are large, so share that of the storage version.
        let is_storage = flag(version, "storage");
        let schema = if is_storage { Some(storage_schema.clone()) } else { schema_of(version) };
        let Some(schema) = schema else { continue };
        let custom = CrdInfo {
            definition: meta::name(definition).to_owned(),
            scale: version.pointer("/subresources/scale").map(scale_paths),
            fields: SelectableFields::of_version(version),
            terminating,
        };
        let resource = resource_of(definition, version);
        let webhook = webhook.as_ref().filter(|_| is_mixed || !is_storage);
        let conversion = conversion::for_served_version(&stored, &resource, &schema, webhook);
        rows.push(Arc::new(ResourceRow::custom(
            resource,
            schema,
            stored.clone(),
            custom,
            conversion,
            release,
        )));
    }
    rows
}

fn stored_kind(
    definition: &Value,
    storage: &Value,
    schema: Arc<CustomSchema>,
    converts_by_rename: bool,
    encryption: &Encryption,
) -> Arc<StoredKind> {
    let resource = resource_of(definition, storage);
    let fields = SelectableFields::of_version(storage);
    Arc::new(StoredKind::custom(&resource, schema, fields, converts_by_rename).with_encryption(encryption))
}

fn schema_of(version: &Value) -> Option<Arc<CustomSchema>> {
    version.pointer("/schema/openAPIV3Schema").map(|schema| Arc::new(CustomSchema::new(schema)))
}

fn scale_paths(scale: &Value) -> ScalePaths {
    ScalePaths {
        spec_replicas: path_of(text(scale, "specReplicasPath")),
        status_replicas: path_of(text(scale, "statusReplicasPath")),
        label_selector: path_of(text(scale, "labelSelectorPath")),
    }
}

/// The member names of a simple JSON path such as `.spec.replicas`.
fn path_of(path: &str) -> Vec<String> {
    path.split('.').filter(|step| !step.is_empty()).map(str::to_owned).collect()
}

fn resource_of(definition: &Value, version: &Value) -> Resource {
    let spec = definition.get("spec").unwrap_or(&Value::Null);
    let names = spec.get("names").unwrap_or(&Value::Null);
    let own = |value: &str| -> Str { Str::Owned(value.to_owned()) };
    let list = |key: &str| -> Vec<Str> {
        names
            .get(key)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(own)
            .collect()
    };
    let kind = own(text(names, "kind"));
    let mut subresources = Vec::new();
    let verbs: Vec<Str> = ["get", "patch", "update"].into_iter().map(Str::Borrowed).collect();
    if version.pointer("/subresources/status").is_some() {
        subresources.push(Subresource {
            name: "status".into(),
            group: Str::default(),
            version: Str::default(),
            kind: kind.clone(),
            body_schema: None,
            verbs: verbs.clone(),
        });
    }
    if version.pointer("/subresources/scale").is_some() {
        subresources.push(Subresource {
            name: "scale".into(),
            group: "autoscaling".into(),
            version: "v1".into(),
            kind: "Scale".into(),
            body_schema: Some(Subresource::SCALE_SCHEMA),
            verbs,
        });
    }
    Resource {
        group: own(text(spec, "group")),
        version: own(text(version, "name")),
        plural: own(text(names, "plural")),
        singular: own(text(names, "singular")),
        list_kind: own(text(names, "listKind")),
        scope: if text(spec, "scope") == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
        short_names: list("shortNames"),
        categories: list("categories"),
        verbs: VERBS.iter().copied().map(Str::Borrowed).collect(),
        subresources,
        columns: columns_of(version),
        schema: Str::default(),
        deprecation: deprecation(spec, version),
        kind,
    }
}

/// A deprecated version's warning: its `deprecationWarning` or the default text.
fn deprecation(spec: &Value, version: &Value) -> Str {
    if !flag(version, "deprecated") {
        return Str::default();
    }
    match version.get("deprecationWarning").and_then(Value::as_str) {
        Some(own) => Str::Owned(own.to_owned()),
        None => {
            let kind = spec.pointer("/names/kind").and_then(Value::as_str).unwrap_or_default();
            let group = text(spec, "group");
            let version = text(version, "name");
            Str::Owned(format!("{group}/{version} {kind} is deprecated"))
        }
    }
}

fn columns_of(version: &Value) -> Vec<Column> {
    let column = |name: &str, ty: &str, format: &str, priority: u8, description: &str, path: &str| Column {
        name: Str::Owned(name.to_owned()),
        ty: Str::Owned(ty.to_owned()),
        format: Str::Owned(format.to_owned()),
        priority,
        description: Str::Owned(match description {
            "" => format!("Custom resource definition column (in JSONPath format): {path}"),
            own => own.to_owned(),
        }),
        json_path: Str::Owned(path.to_owned()),
    };
    let mut columns = vec![column("Name", "string", "name", 0, "The object's name.", ".metadata.name")];
    // kube-apiserver accepts an invalid path, and omits its column and all later ones.
    let has_valid_path = |column: &&Value| JsonPath::parse(text(column, "jsonPath")).is_some();
    match version.get("additionalPrinterColumns").and_then(Value::as_array) {
        Some(own) => columns.extend(own.iter().take_while(has_valid_path).map(|one| {
            let priority = one.get("priority").and_then(Value::as_u64).and_then(|p| u8::try_from(p).ok());
            column(
                text(one, "name"),
                text(one, "type"),
                text(one, "format"),
                priority.unwrap_or_default(),
                text(one, "description"),
                text(one, "jsonPath"),
            )
        })),
        None => columns.push(column(
            "Age",
            "date",
            "",
            0,
            "When the object was created.",
            ".metadata.creationTimestamp",
        )),
    }
    columns
}
