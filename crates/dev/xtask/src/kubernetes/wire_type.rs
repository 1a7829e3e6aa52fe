//! Translates the Rust type of a field in either crate to the notation of the protobuf table.

/// The table's name for a Rust type without whitespace. Relative paths start at `package`, such as `core.v1`.
pub(super) fn of(rust: &str, package: &str) -> String {
    let Some((outer, inner)) = rust.split_once('<') else { return of_path(rust, package) };
    let inner = inner.strip_suffix('>').unwrap_or(inner).trim_end_matches(',');
    match (outer.rsplit("::").next(), inner.split_once(',')) {
        (Some("Vec"), _) if inner == "u8" => "bytes".to_owned(),
        (Some("Vec"), _) => format!("[]{}", of(inner, package)),
        (Some("BTreeMap"), Some((_, value))) => {
            format!("{{}}{}", of(value, package).replace("[]string", "strings"))
        }
        // `Option` and `Box`.
        _ => of(inner, package),
    }
}

/// The message that a type refers to, directly or as its items.
pub(super) fn message(ty: &str) -> Option<&str> {
    ty.contains('.').then(|| ty.trim_start_matches(['[', ']', '{', '}']))
}

fn of_path(path: &str, package: &str) -> String {
    let mut segments = path.rsplit("::").filter(|segment| *segment != "super");
    let name = segments.next().unwrap_or_default();
    let builtin = match name.to_ascii_lowercase().as_str() {
        "bool" => "bool",
        "i32" => "int32",
        "i64" => "int64",
        "f64" => "double",
        "string" => "string",
        "bytestring" => "bytes",
        "time" => "time",
        "microtime" => "microtime",
        "quantity" => "quantity",
        "intorstring" => "intstr",
        "rawextension" | "fieldsv1" | "json" => "json",
        "extravalue" | "verbs" => "strings",
        "jsonschemapropsorarray" => "schema-or-list",
        "jsonschemapropsorbool" => "schema-or-bool",
        "jsonschemapropsorstringarray" => "schema-or-strings",
        _ => {
            let (group, version) = package.split_once('.').unwrap_or_default();
            let version = segments.next().unwrap_or(version);
            return format!("{}.{version}.{name}", segments.next().unwrap_or(group));
        }
    };
    builtin.to_owned()
}
