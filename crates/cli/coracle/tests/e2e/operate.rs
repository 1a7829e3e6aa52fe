//! Tests of `coracle app` and `coracle.toml`, with the commands of `docs/guides/applications/operate.md`.

use serde_json::{Value, json};

use crate::harness::{Cluster, GUEST_P2, expect_exit, guide};

/// Prints `broken` and exits.
const BROKEN: &str = r#"(module
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "\08\00\00\00\07\00\00\00broken\n")
    (func (export "_start") (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))))"#;

/// Exports both an HTTP handler and a command.
const EITHER: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/either.wasm");

#[test]
fn operates_an_application_without_kubectl() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    std::fs::write(cluster.path("app.wasm"), GUEST_P2).unwrap();
    let mut steps = guide("guides/applications/operate.md").into_iter();
    let mut step = |expected: &str| {
        let printed = cluster.sh(&steps.next().unwrap());
        assert!(printed.contains(expected), "{expected}: {printed}");
    };
    let app = |line: &str| -> Value {
        serde_json::from_str(&cluster.sh(&format!("coracle app {line} -o json"))).unwrap()
    };
    let stderr = |code: i32, script: &str| expect_exit(code, &mut cluster.script(script)).1;

    assert!(cluster.sh("coracle app secret set -a shop EARLY=1 UNUSED=2").contains("first release"));
    cluster.sh("coracle app secret unset -a shop UNUSED");
    assert_eq!(app("secret list -a shop")["items"], json!(["EARLY"]));
    step("shop is available at");
    assert_eq!(cluster.get(&format!("{}?env,EARLY", app("status")["url"].as_str().unwrap())), "1");
    step("shop   1         Serving");
    step("\nMODE=live");
    step("\nAPI_KEY");
    step("\nSMTP_PASSWORD");
    step("\nstore.localhost");
    step("shop is available at");
    assert_eq!(app("status shop")["options"]["memory"], "256Mi");
    step("shop");
    step("shop");
    assert_eq!(app("status")["state"], "Serving");
    step("Retired");
    assert_eq!(app("status")["options"]["targetCpu"], "250m");
    assert_eq!(app("list")["items"][0]["options"]["memory"], Value::Null);

    step("\ngreeting\nhello");
    cluster.sh(r"printf '\377' | coracle app kv set 'a/b c'");
    assert_eq!(app("kv get 'a/b c'")["value"], json!({"base64": "/w=="}));
    assert_eq!(app("kv list")["items"], json!(["a/b c"]));
    step("1       teapot");

    cluster.sh("mkdir sql; echo 'DELETE FROM items;' > sql/1.sql");
    let printed = stderr(0, "coracle deploy app.wasm --migrations sql");
    assert!(printed.contains("not in coracle.toml: host:store.localhost, env:MODE"), "{printed}");
    assert_eq!(app("sql 'SELECT * FROM items'")["rows"], json!([]));
    assert!(stderr(0, "coracle app rollback shop").contains("Roll back to release "));
    let reverted = app("sql --revert-migration");
    assert!(cluster.sh("coracle app backup list").contains(reverted["details"]["name"].as_str().unwrap()));
    assert_eq!(app("sql 'SELECT * FROM items'")["rows"], json!([["teapot"]]));

    let status = app("status");
    std::fs::write(cluster.path("app.wasm"), wat::parse_str(BROKEN).unwrap()).unwrap();
    let printed = stderr(1, "coracle deploy --replace --type service");
    let still_serving = format!("release {} is still serving", status["release"]);
    for expected in ["removing settings: host:store.localhost", "] broken\n", still_serving.as_str()] {
        assert!(printed.contains(expected) && !printed.contains("kubectl"), "{expected}: {printed}");
    }
    // Hosts belong to the App, so they have changed although the release failed.
    let url = app("status")["url"].as_str().unwrap().to_owned();
    assert!(url.starts_with("http://shop.localhost:"), "{url}");
    assert_eq!(cluster.get(&format!("{url}?env,API_KEY")), "example");
    let logs = cluster.sh("coracle app logs -o json");
    let mut records = logs.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert!(records.any(|record| record["message"] == "broken" && record["time"].is_string()), "{logs}");

    std::fs::write(cluster.path("app.wasm"), EITHER).unwrap();
    cluster.sh("coracle deploy --replace --replicas 1");
    step("run as a command");
    cluster.sh("coracle app scale --scale-to-zero 1h; kubectl scale deployment shop --replicas 0");
    assert_eq!(cluster.sh("coracle app exec either --flag"), "run as a command");
    assert_eq!(cluster.sh("kubectl get pods | grep shop-run | grep Running || true"), "");

    step("deleted shop");
    step("deleted shop and its data");
    assert!(stderr(1, "coracle app status").contains("not found"));
    assert_eq!(steps.next(), None);
}
