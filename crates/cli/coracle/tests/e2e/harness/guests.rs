//! WebAssembly modules that several tests run.

pub(crate) const GUEST_P2: &[u8] =
    include_bytes!("../../../../../runtime/host-interfaces/tests/guest/guest-p2.wasm");
pub(crate) const GUEST_P3: &[u8] =
    include_bytes!("../../../../../runtime/host-interfaces/tests/guest/guest-p3.wasm");

/// A component of a few kilobytes, each of whose levels instantiates the one below twice.
pub(crate) fn exponential_component() -> Vec<u8> {
    let base = format!("(component $c0 (core module $m) {})", "(core instance (instantiate $m))".repeat(200));
    let level = |n: usize| {
        let twice = "(instance (instantiate $inner))".repeat(2);
        format!("(component $c{n} (alias outer $top $c{} (component $inner)) {twice})", n - 1)
    };
    let levels: String = (1..=28).map(level).collect();
    wat::parse_str(format!("(component $top {base} {levels} (instance (instantiate $c28)))")).unwrap()
}

/// A core module that describes its types with the only world in `wit`.
pub(crate) fn typed_module(wat: &str, wit: &str) -> Vec<u8> {
    let mut module = wat::parse_str(wat).unwrap();
    let mut resolve = wit_parser::Resolve::default();
    let package = resolve.push_str("module.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    wit_component::embed_component_metadata(
        &mut module,
        &resolve,
        world,
        wit_component::StringEncoding::UTF8,
        false,
    )
    .unwrap();
    module
}
