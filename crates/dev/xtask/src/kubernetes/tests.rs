//! Tests the generators on miniature sources in the layout of the two crates.

use std::collections::BTreeMap;

use super::openapi::Definitions;
use super::*;

/// A file of `k8s-openapi`. Fields are the JSON name, the Rust name and the Rust type.
fn source(name: &str, fields: &[(&str, &str, &str)], rest: &str) -> String {
    let lines = |line: fn(&(&str, &str, &str)) -> String| fields.iter().map(line).collect::<String>();
    let declared =
        lines(|(_, identifier, ty)| format!("    /// Documentation.\n    pub {identifier}: {ty},\n"));
    let named = lines(|(json, identifier, _)| format!("    {json:?} => Field::Key_{identifier},\n"));
    format!(
        "// Generated from definition io.k8s.api.toys.v1.{name}\npub struct {name} {{\n{declared}}}\n{named}{rest}"
    )
}

/// A kind with a keyed list and an inlined message, and with the field `color` if `is_new`.
fn definitions(is_new: bool) -> Definitions {
    let mut fields =
        vec![("ports", "ports", "Option<Vec<crate::api::toys::v1::USBPort>>"), ("size", "size", "i32")];
    fields.extend(is_new.then_some(("color", "color", "Option<std::string::String>")));
    let rest = "\nimpl crate::Resource for Lamp {\n}\nimpl crate::DeepMerge for Lamp {\n\
        crate::merge_strategies::list::map(\n &mut self.ports,\n other.ports,\n &[|lhs, rhs| lhs.bus_id == rhs.bus_id],\n}";
    let sources = [source("Lamp", &fields, rest), source("USBPort", &[("busID", "bus_id", "i64")], "")];
    sources.iter().filter_map(|text| openapi::parse(text)).collect()
}

fn protobuf_table(overlay: &str, gates: &str) -> Result<String> {
    let text = r#"
        #[derive(::prost::Message)]
        pub struct Lamp {
            /// A brace: }
            #[prost(message, repeated, tag = "4")]
            pub ports: ::prost::alloc::vec::Vec<
                UsbPort,
            >,
            #[prost(message, optional, tag = "2")]
            pub shape: ::core::option::Option<Shape>,
            #[prost(string, optional, tag = "3")]
            pub removed: ::core::option::Option<::prost::alloc::string::String>,
        }
        #[derive(::prost::Message)]
        pub struct Shape { #[prost(int32, optional, tag = "1")] pub size: ::core::option::Option<i32>, }
        #[derive(::prost::Message)]
        pub struct UsbPort { #[prost(int64, optional, tag = "7")] pub bus_id: ::core::option::Option<i64>, }"#;
    let messages = prost::parse(text, "toys.v1").context("the sample should parse")?;
    let table =
        protobuf::generate(&definitions(true), &messages, &Table::parse(overlay), &Table::parse(gates))?;
    Ok(table.to_string())
}

#[test]
fn joins_field_numbers_with_json_names() -> Result<()> {
    let expected = "toys.v1.Lamp\n  2 = toys.v1.Shape\n  4 ports []toys.v1.USBPort\n  5 color string\n\
        toys.v1.Shape\n  1 size int32\ntoys.v1.USBPort\n  7 busID int64\n";
    assert_eq!(protobuf_table("toys.v1.Lamp\n  5 color", "")?, expected);
    Ok(())
}

#[test]
fn every_enabled_field_needs_its_own_number() {
    let error = |overlay, gates| protobuf_table(overlay, gates).err().map(|error| error.to_string());
    let says = |overlay, gates, text| error(overlay, gates).is_some_and(|error| error.contains(text));
    assert!(says("", "", "Lamp.color has no protobuf number"));
    assert!(says("", "toys.v1.Lamp\n  color 1.37 Colors", "Lamp.color has no protobuf number"));
    assert!(says("toys.v1.Lamp\n  4 color", "", "in use"));
    assert!(says("toys.v1.Lamp\n  5 colour", "", "invalid field colour"));
    assert_eq!(error("", "toys.v1.Lamp\n  color never Colors"), None);
}

#[test]
fn overlay_replaces_merge_strategies_unless_redundant() -> Result<()> {
    let table =
        |overlay| merge::generate(&definitions(true), &Table::parse(overlay)).map(|table| table.to_string());
    let derived = "toys.v1.Lamp\n  ports map(busID) patch:merge(busID)\n";
    assert_eq!(table("")?, derived);
    assert_eq!(table("toys.v1.Lamp atomic\n  ports set")?, "toys.v1.Lamp atomic\n  ports set\n");
    assert!(table(derived).is_err() && table("toys.v1.Lamp\n  plugs set").is_err());
    Ok(())
}

#[test]
fn records_when_kinds_and_fields_were_added_and_enabled() -> Result<()> {
    let releases =
        BTreeMap::from([(33, Definitions::new()), (34, definitions(false)), (35, definitions(true))]);
    let table = |gates| versions::generate(&releases, &Table::parse(gates)).map(|table| table.to_string());
    assert_eq!(table("")?, "toys.v1.Lamp 1.34\n  color 1.35 1.35\n");
    let gated = "toys.v1.Lamp 1.34\n  size 1.34 1.35\n  color 1.35 never\n";
    assert_eq!(table("toys.v1.Lamp\n  size 1.35 Sizes\n  color never Colors")?, gated);
    assert!(table("toys.v1.Lamp\n  plugs never Plugs").is_err());
    Ok(())
}
