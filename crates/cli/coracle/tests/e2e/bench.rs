//! Runs `cargo xtask bench --quick`, so that the benchmarks keep working. No test depends on a measured value.

use clap::Parser as _;

use crate::harness::coracle_binary;

/// Runs the benchmarks with tiny sizes and returns the generated page.
fn quick(arguments: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().to_str().unwrap();
    let common = ["bench", "--quick", "--binary", coracle_binary(), "--output", output];
    coracle_bench::run(&coracle_bench::Options::parse_from(common.iter().chain(arguments))).unwrap();
    let page = std::fs::read_to_string(dir.path().join("concepts/benchmarks.md")).unwrap();
    assert!(!page.contains('{') && !page.contains("NaN"), "{page}");
    page
}

#[test]
fn comparison_measures_every_section() {
    let page = quick(&["--no-peers", "startup", "api", "scheduling", "pods", "http"]);
    for row in [
        "Control plane idle memory",
        "Watch event CPU, protobuf",
        "Pod start CPU",
        "Cold start latency",
        "HTTP request CPU, large file",
    ] {
        assert!(page.contains(&format!("| {row} |")), "{row} is missing from {page}");
    }
}

#[test]
fn density_deploys_and_wakes_applications() {
    let page = quick(&["density"]);
    assert!(page.contains("| Cold start latency with all applications |"), "{page}");
}

#[test]
fn growth_reaches_its_target_on_both_stores() {
    let Some(_) = coracle_test_support::tool("etcd") else { return };
    let page = quick(&["growth", "--growth-minutes=8"]);
    assert_eq!(page.matches("reached 12 pods").count(), 2, "{page}");
}

/// With `CORACLE_FULL_SOAK_DIR`, this is the full soak test, which saves its results in that directory.
#[test]
fn soak_completes_every_activity() {
    if let Ok(output) = std::env::var("CORACLE_FULL_SOAK_DIR") {
        let arguments = ["bench", "soak", "--binary", coracle_binary(), "--output", output.as_str()];
        coracle_bench::run(&coracle_bench::Options::parse_from(arguments)).unwrap();
        return;
    }
    let page = quick(&["soak"]);
    assert!(page.contains("| Kill and restart a server |"), "{page}");
}
