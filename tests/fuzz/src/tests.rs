//! Runs the targets on their seeds, and checks that `fuzz/` has a binary for every target.

use std::fs;
use std::path::Path;

use coracle_test_support::corpus;

macro_rules! replay {
    ($($module:ident::$name:ident),* $(,)?) => {
        $(
            #[test]
            fn $name() {
                corpus::replay(stringify!($name), crate::$module::$name);
            }
        )*
    };
}

replay!(
    certificates::certificate,
    certificates::signing_request,
    listeners::http2,
    listeners::proxy_protocol,
    listeners::uplink,
    spin::spin_application,
    spin::spin_manifest,
    streams::spdy,
    streams::websocket,
    tokens::jwt,
    workers::ipc,
    workers::worker_network,
);
#[cfg(target_os = "linux")]
replay!(file_broker::file_broker);

#[test]
fn every_corpus_has_a_binary() {
    let project = Path::new(env!("CORACLE_ROOT")).join("fuzz");
    let manifest = fs::read_to_string(project.join("Cargo.toml")).unwrap();
    for entry in fs::read_dir(project.join("corpus")).unwrap() {
        let path = format!("fuzz_targets/{}.rs", entry.unwrap().file_name().display());
        assert!(manifest.contains(&path) && project.join(&path).is_file(), "{path} is missing");
    }
}
