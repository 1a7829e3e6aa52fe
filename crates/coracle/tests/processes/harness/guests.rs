//! WebAssembly modules that several tests run.

pub(crate) const GUEST_P2: &[u8] = include_bytes!("../../../../host-interfaces/tests/guest/guest-p2.wasm");
pub(crate) const GUEST_P3: &[u8] = include_bytes!("../../../../host-interfaces/tests/guest/guest-p3.wasm");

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
