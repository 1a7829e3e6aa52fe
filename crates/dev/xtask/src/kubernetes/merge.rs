//! Generates `merge.txt`: how server-side apply and strategic merge patches combine lists and maps.
//!
//! `k8s-openapi` folds Kubernetes' list type and patch strategy into one merge function per field. They
//! usually agree, and the overlay has the fields for which they do not.

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use super::openapi::{Definitions, Field};
use super::table::Table;
use super::{is_stable, wire_type};

pub(super) const HEADER: &str = "\
# Merge strategies for lists and maps.
#
# An unindented line names a definition (group.version.Kind); a trailing `atomic` merges it as
# one value. An indented line names a field: `atomic`, `set` or `map(keys)` for lists, `atomic-map`
# or `granular-map` for maps, `patch:<strategies>(<merge key>)` for strategic merge patches.
";

/// Builds the table. A row of `overlay` replaces the derived one.
pub(super) fn generate(definitions: &Definitions, overlay: &Table) -> Result<Table> {
    let mut table = Table::default();
    for (name, section) in &overlay.0 {
        ensure!(definitions.contains_key(name), "overlay/merge.txt: unknown definition {name}");
        table.section(name).value.clone_from(&section.value);
    }
    for (name, field_name, value) in overlay.rows() {
        let field = definitions.get(name).and_then(|definition| definition.field(field_name));
        let field = field.with_context(|| format!("overlay/merge.txt: {name} has no field {field_name}"))?;
        let is_needed = derive(field, definitions).as_deref() != Some(value);
        ensure!(is_needed, anyhow!("overlay/merge.txt: {name}.{field_name} is redundant").hint("delete it"));
    }
    for (name, definition) in definitions.iter().filter(|(name, _)| is_stable(name)) {
        for field in &definition.fields {
            let reviewed = overlay.get(name, &field.name).map(str::to_owned);
            if let Some(value) = reviewed.or_else(|| derive(field, definitions)) {
                table.section(name).rows.push((field.name.clone(), value));
            }
        }
    }
    Ok(table)
}

fn derive(field: &Field, definitions: &Definitions) -> Option<String> {
    match field.strategy.as_str() {
        "list::atomic" => Some("atomic".to_owned()),
        "list::set" => Some("set".to_owned()),
        "map::atomic" => Some("atomic-map".to_owned()),
        "list::map" => {
            let item = definitions.get(wire_type::message(&field.ty)?)?;
            let json_name =
                |key: &String| Some(item.fields.iter().find(|field| field.identifier == *key)?.name.as_str());
            let keys: Vec<&str> = field.keys.iter().map(json_name).collect::<Option<_>>()?;
            Some(match keys[..] {
                [key] => format!("map({key}) patch:merge({key})"),
                _ => format!("map({})", keys.join(",")),
            })
        }
        _ => None,
    }
}
