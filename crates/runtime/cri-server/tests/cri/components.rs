//! Commands that use WASI 0.3, and modules that exceed the defaults of wasmtime's instance pool.

use coracle_cri::runtime::v1::{ContainerConfig, ContainerStatus};

use crate::serving::P3;
use crate::support::{Node, container, with_memory_limit};

/// Runs a module as a command. Returns its status and log.
pub(crate) async fn run(wasm: &[u8], config: ContainerConfig) -> (ContainerStatus, Vec<String>) {
    let node = Node::start().await;
    node.store.load(wasm, "coracle.local/samples/app:latest").unwrap();
    let pod = node.annotated("p", &[("runtime.coracle.dev/entry", "command")]).await;
    (pod.complete(config).await, pod.log("app"))
}

async fn run_text(text: &str) -> ContainerStatus {
    run(&wat::parse_str(text).unwrap(), container("app", &[])).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn p3_command_uses_files_sockets_and_clocks() {
    let (status, log) = run(P3, container("app", &[])).await;
    assert_eq!(log, ["stdout F clocks", "stdout F files", "stdout F sockets"], "{}", status.message);
    assert_eq!(status.exit_code, 0);
}

// Threat model: Streams, futures, and tasks
#[tokio::test(flavor = "multi_thread")]
async fn p3_streams_futures_and_tasks_count_against_the_memory_limit() {
    for kind in ["streams", "futures", "tasks", "requests"] {
        let (status, log) = run(P3, with_memory_limit(container("app", &[kind]), 8 << 20)).await;
        assert_eq!(status.reason, "OOMKilled", "{kind}: {} {log:?}", status.message);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_of_only_types_need_no_implementation() {
    let status = run_text(
        r#"(component
          (import "shop:orders/types@1.0.0" (instance (type $id u32) (export "id" (type (eq $id)))))
          (core module $m (func (export "run") (result i32) (i32.const 0)))
          (core instance $i (instantiate $m))
          (func $run (result (result)) (canon lift (core func $i "run")))
          (instance $cli (export "run" (func $run)))
          (export "wasi:cli/run@0.2.0" (instance $cli)))"#,
    );
    assert_eq!(status.await.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn candidate_links_alongside_the_release() {
    let status = run_text(
        r#"(component
          (import "wasi:random/random@0.3.0" (instance (export "get-random-u64" (func (result u64)))))
          (import "wasi:random/random@0.3.0-rc-2026-03-15" (instance $random (export "get-random-u64" (func (result u64)))))
          (component $inner (import "wasi:random/random@0.3.0-rc-2026-03-15" (instance)))
          (instance (instantiate $inner (with "wasi:random/random@0.3.0-rc-2026-03-15" (instance $random))))
          (core module $m (func (export "run") (result i32) (i32.const 0)))
          (core instance $i (instantiate $m))
          (func $run (result (result)) (canon lift (core func $i "run")))
          (instance $cli (export "run" (func $run)))
          (export "wasi:cli/run@0.2.0" (instance $cli)))"#,
    );
    assert_eq!(status.await.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn wasi_0_3_1_components_can_use_map_and_implements() {
    let status = run_text(
        r#"(component
          (import "wasi:random/random@0.3.1" (instance $random (export "get-random-u64" (func (result u64)))))
          (component $inner
            (import "primary" (implements "wasi:random/random@0.3.1")
              (instance $primary (export "get-random-u64" (func (result u64)))))
            (core func $random (canon lower (func $primary "get-random-u64")))
            (core module $m
              (import "" "random" (func $random (result i64)))
              (memory (export "memory") 1)
              (func (export "realloc") (param i32 i32 i32 i32) (result i32) (i32.const 8))
              (func (export "count") (param i32 i32) (result i32) (drop (call $random)) (local.get 1)))
            (core instance $i (instantiate $m (with "" (instance (export "random" (func $random))))))
            (func (export "count") (param "entries" (map u32 u32)) (result u32)
              (canon lift (core func $i "count") (memory (core memory $i "memory")) (realloc (core func $i "realloc")))))
          (instance $counter (instantiate $inner (with "primary" (instance $random))))
          (component $outer
            (import "count" (func $count (param "entries" (map u32 u32)) (result u32)))
            (core module $heap (memory (export "memory") 1))
            (core instance $heap (instantiate $heap))
            (core func $count (canon lower (func $count) (memory (core memory $heap "memory"))))
            (core module $m
              (import "" "count" (func $count (param i32 i32) (result i32)))
              (func (export "run") (result i32) (i32.ne (call $count (i32.const 0) (i32.const 1)) (i32.const 1))))
            (core instance $i (instantiate $m (with "" (instance (export "count" (func $count))))))
            (func (export "run") async (result (result)) (canon lift (core func $i "run"))))
          (instance $cli (instantiate $outer (with "count" (func $counter "count"))))
          (export "wasi:cli/run@0.3.1" (instance $cli)))"#,
    );
    let status = status.await;
    assert_eq!(status.exit_code, 0, "{}", status.message);
}

#[tokio::test(flavor = "multi_thread")]
async fn modules_that_exceed_the_pool_are_allocated_on_demand() {
    let imports = r#"(import "wasi_snapshot_preview1" "sched_yield" (func (result i32)))"#.repeat(40_000);
    for large in [imports, "(table 500000 funcref)".to_owned()] {
        let module = format!(r#"(module {large} (memory (export "memory") 1) (func (export "_start")))"#);
        let status = run_text(&module).await;
        assert_eq!(status.exit_code, 0, "{}", status.message);
        let (limited, _) =
            run(&wat::parse_str(module).unwrap(), with_memory_limit(container("app", &[]), 2 << 20)).await;
        assert_eq!(limited.reason, "OOMKilled");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn module_that_is_allocated_on_demand_can_be_stopped() {
    let module = r#"(module (table 500000 funcref) (memory (export "memory") 1) (func (export "_start") (loop (br 0))))"#;
    let node = Node::start().await;
    node.store.load(&wat::parse_str(module).unwrap(), "coracle.local/samples/app:latest").unwrap();
    let id = node.sandbox("p").await.run(container("app", &[])).await;
    while node.metric("container_processes").await == 0 {
        tokio::task::yield_now().await;
    }
    node.stop_container(&id, 0).await;
    assert_eq!(node.exited(&id).await.exit_code, 137);
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_find_the_nodes_ca_certificates() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let script = "grep -c 'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt";
    assert_eq!(
        pod.complete(container("toolbox", &["sh", "-c", script])).await.exit_code,
        0,
        "{:?}",
        pod.log("toolbox")
    );
}
