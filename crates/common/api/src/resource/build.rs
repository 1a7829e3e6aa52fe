//! Builders for the resource table: each row states only what differs from the defaults.

use std::borrow::Cow::Borrowed;

use super::{Column, Resource, Scope, Str, Subresource};

/// The verbs of a resource that is stored and can be changed.
const VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
/// The verbs of a read-write subresource.
const SUBRESOURCE_VERBS: &[&str] = &["get", "patch", "update"];

fn strs(list: &[&'static str]) -> Vec<Str> {
    list.iter().copied().map(Borrowed).collect()
}

fn row(group: &'static str, version: &'static str, names: [&'static str; 3], scope: Scope) -> Resource {
    let [plural, singular, kind] = names;
    Resource {
        group: Borrowed(group),
        version: Borrowed(version),
        plural: Borrowed(plural),
        singular: Borrowed(singular),
        kind: Borrowed(kind),
        list_kind: format!("{kind}List").into(),
        scope,
        short_names: Vec::new(),
        categories: Vec::new(),
        verbs: strs(VERBS),
        subresources: Vec::new(),
        columns: Vec::new(),
        schema: Resource::definition_name(group, version, kind).into(),
        deprecation: Str::default(),
    }
}

/// A namespaced resource.
pub(super) fn namespaced(
    group: &'static str,
    version: &'static str,
    plural: &'static str,
    singular: &'static str,
    kind: &'static str,
) -> Resource {
    row(group, version, [plural, singular, kind], Scope::Namespaced)
}

/// A cluster-scoped resource.
pub(super) fn cluster(
    group: &'static str,
    version: &'static str,
    plural: &'static str,
    singular: &'static str,
    kind: &'static str,
) -> Resource {
    row(group, version, [plural, singular, kind], Scope::Cluster)
}

impl Resource {
    pub(super) fn short(mut self, names: &[&'static str]) -> Self {
        self.short_names = strs(names);
        self
    }

    pub(super) fn category(mut self, names: &[&'static str]) -> Self {
        self.categories = strs(names);
        self
    }

    pub(super) fn deprecated(mut self, warning: &'static str) -> Self {
        self.deprecation = Borrowed(warning);
        self
    }

    pub(super) fn verbs(mut self, verbs: &[&'static str]) -> Self {
        self.verbs = strs(verbs);
        self
    }

    pub(super) fn sub(
        mut self,
        name: &'static str,
        (group, version, kind): (&'static str, &'static str, &'static str),
        verbs: &[&'static str],
    ) -> Self {
        // Discovery lists subresources sorted by name.
        let at = self.subresources.partition_point(|before| *before.name < *name);
        let subresource = Subresource {
            name: Borrowed(name),
            group: Borrowed(group),
            version: Borrowed(version),
            kind: Borrowed(kind),
            body_schema: None,
            verbs: strs(verbs),
        };
        self.subresources.insert(at, subresource);
        self
    }

    /// Sets the schema of the request body of a subresource that the row already has.
    pub(super) fn body_schema(mut self, subresource: &str, schema: &'static str) -> Self {
        let found = self.subresources.iter_mut().find(|sub| sub.name == subresource);
        found.expect("subresource should be added before its schema").body_schema = Some(schema);
        self
    }

    pub(super) fn status(self) -> Self {
        let kind = match &self.kind {
            Borrowed(kind) => *kind,
            Str::Owned(_) => "",
        };
        self.sub("status", ("", "", kind), SUBRESOURCE_VERBS)
    }

    pub(super) fn scale(self) -> Self {
        self.sub("scale", ("autoscaling", "v1", "Scale"), SUBRESOURCE_VERBS)
            .body_schema("scale", Subresource::SCALE_SCHEMA)
    }

    pub(super) fn columns(mut self, columns: &[(&'static str, &'static str, &'static str, u8)]) -> Self {
        self.columns = columns
            .iter()
            .map(|&(name, ty, format, priority)| Column {
                name: Borrowed(name),
                ty: Borrowed(ty),
                format: Borrowed(format),
                priority,
                description: Borrowed(describe(name)),
                json_path: Borrowed(""),
            })
            .collect();
        self
    }
}

/// The descriptions of columns that many kinds share.
fn describe(column: &str) -> &'static str {
    match column {
        "Name" => "The object's name, unique among its kind in a namespace.",
        "Age" | "Created At" => "How long ago the object was created.",
        "Status" => "The current status of the object.",
        "Ready" => "The number ready out of the number desired.",
        "Restarts" => "The number of container restarts and the time since the last one.",
        "Selector" | "Pod-Selector" => "The label selector for the object's pods.",
        "Containers" => "The container names in the pod template.",
        "Images" => "The container images in the pod template.",
        _ => "",
    }
}
