//! Schemas of the options of `CONNECT` requests. No resource has these types, so they are not among the generated ones.

use std::sync::LazyLock;

use coracle_api::Gvk;
use coracle_api::schema::{Field, Format, Schema, Subschema, Type};

const STREAM_FIELDS: [&str; 5] = ["container", "stderr", "stdin", "stdout", "tty"];

static SCHEMAS: LazyLock<[Schema; 6]> = LazyLock::new(|| {
    [
        options("PodAttachOptions", &STREAM_FIELDS),
        options("PodExecOptions", &[&STREAM_FIELDS[..], &["command"]].concat()),
        options("PodPortForwardOptions", &["ports"]),
        options("PodProxyOptions", &["path"]),
        options("NodeProxyOptions", &["path"]),
        options("ServiceProxyOptions", &["path"]),
    ]
});

/// Returns the schema and type of the options of this kind.
pub(super) fn options_type(kind: &str) -> Option<(&'static Schema, Gvk)> {
    let schema = SCHEMAS.iter().find(|schema| schema.short_definition() == kind)?;
    Some((schema, Gvk::new("", "v1", schema.short_definition())))
}

fn options(kind: &str, names: &[&'static str]) -> Schema {
    let mut fields: Vec<Field> = names.iter().copied().chain(["apiVersion", "kind"]).map(field).collect();
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    let definition = format!("io.k8s.api.core.v1.{kind}").into();
    Schema { definition, fields, ..of_type(Type::Object) }
}

fn field(name: &'static str) -> Field {
    let list = |item| Schema { items: Some(Subschema::inline(item)), ..of_type(Type::Array) };
    let schema = match name {
        "stderr" | "stdin" | "stdout" | "tty" => of_type(Type::Boolean),
        "command" => list(of_type(Type::String)),
        "ports" => list(Schema { format: Format::Int32, ..of_type(Type::Integer) }),
        _ => of_type(Type::String),
    };
    Field { name: name.into(), node: Subschema::inline(schema), zero_is_absent: true, ..Field::default() }
}

fn of_type(ty: Type) -> Schema {
    Schema { ty, ..Schema::default() }
}
