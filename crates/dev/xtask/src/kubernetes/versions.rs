//! Generates `versions.txt`: the release that added each stable kind and field, and the release that enabled a
//! field's feature gate by default.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};

use super::is_stable;
use super::openapi::Definitions;
use super::table::Table;

pub(super) const HEADER: &str = "\
# What changed between the supported Kubernetes releases.
#
# An unindented line names a definition (group.version.Kind), followed by the release that first
# serves it if it is a newer kind. An indented line names a field, the first release that has it,
# and the first that enables it by default, or `never`. Everything else is in every release.
";

/// In `overlay/gates.txt`: the gate is disabled by default in every release.
const NEVER: &str = "never";

/// Builds the table from the definitions of each minor version.
pub(super) fn generate(releases: &BTreeMap<u8, Definitions>, gates: &Table) -> Result<Table> {
    let ((oldest, _), (_, current)) =
        releases.first_key_value().zip(releases.last_key_value()).context("k8s-openapi has no releases")?;
    for (name, field, _) in gates.rows() {
        let exists = is_stable(name) && current.get(name).is_some_and(|found| found.field(field).is_some());
        ensure!(exists, "overlay/gates.txt: {name} has no field {field}");
    }
    let first = |has: &dyn Fn(&Definitions) -> bool| {
        releases.iter().find(|(_, definitions)| has(definitions)).map_or(*oldest, |(minor, _)| *minor)
    };
    let mut table = Table::default();
    for (name, definition) in current.iter().filter(|(name, _)| is_stable(name)) {
        let defined = first(&|all| all.contains_key(name));
        if definition.is_kind && defined > *oldest {
            table.section(name).value = format!("1.{defined}");
        }
        for field in definition.fields.iter().map(|field| &field.name) {
            let added = first(&|all| all.get(name).is_some_and(|found| found.field(field).is_some()));
            let enabled = enabled_in(gates, name, field);
            if added > defined || enabled.is_some() {
                let added = format!("1.{added}");
                let value = format!("{added} {}", enabled.unwrap_or(&added));
                table.section(name).rows.push((field.clone(), value));
            }
        }
    }
    Ok(table)
}

/// Whether the API server always drops a field.
pub(super) fn is_disabled(gates: &Table, definition: &str, field: &str) -> bool {
    enabled_in(gates, definition, field) == Some(NEVER)
}

/// The release in a row of the overlay, which the name of the gate follows.
fn enabled_in<'a>(gates: &'a Table, definition: &str, field: &str) -> Option<&'a str> {
    gates.get(definition, field)?.split(' ').next()
}
