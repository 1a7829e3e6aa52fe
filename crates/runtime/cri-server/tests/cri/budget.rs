//! What the host holds for a guest counts against its pod's memory limit.

use coracle_cri::MEMORY_VOLUMES;
use coracle_cri::runtime::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wasmparser::{Parser, Payload};

use crate::support::{Node, Pod, container, with_memory_limit, with_mount};

const MEBIBYTE: i64 = 1 << 20;
const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");

/// A pod whose containers' limits add up to `bytes`.
async fn limited_pod(node: &Node, bytes: i64) -> Pod<'_> {
    let resources = Some(LinuxContainerResources { memory_limit_in_bytes: bytes, ..Default::default() });
    let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
    node.configured("p", |config| config.linux = linux).await
}

// Threat model: Memory-backed volumes
#[tokio::test(flavor = "multi_thread")]
async fn memory_volumes_count_against_the_pod_across_restarts() {
    let node = Node::start().await;
    let pod = limited_pod(&node, 32 * MEBIBYTE).await;
    for (attempt, is_written) in [(0, true), (1, false)] {
        let script = format!("dd if=/dev/zero of=/v/{attempt} bs=64k count=300");
        let config = with_memory_limit(container("toolbox", &["sh", "-c", &script]), 32 * MEBIBYTE);
        let mut config = with_mount(config, &node.path("v"), "/v", false);
        config.metadata.as_mut().unwrap().attempt = attempt;
        let volumes = r#"{"/v": {"volume": "v", "bytes": 8589934592}}"#;
        config.annotations.insert(MEMORY_VOLUMES.to_owned(), volumes.to_owned());
        assert_eq!(pod.complete(config).await.exit_code == 0, is_written, "{:?}", pod.log("toolbox"));
    }
    // The copy's buffers count too, so either the read or the write fails.
    let log = pod.log("toolbox").concat();
    assert!(log.contains("No space left") || log.contains("Out of memory"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_limit_follows_a_resize() {
    let node = Node::start().await;
    let pod = limited_pod(&node, 8 * MEBIBYTE).await;
    let status = pod.complete(with_memory_limit(container("memhog", &["32"]), 64 * MEBIBYTE)).await;
    assert_eq!(status.exit_code, 0, "{}", status.message);
}

/// The `hello` sample with almost 8 MiB of initial memory, which it does not touch.
fn hello_with_a_large_image() -> Vec<u8> {
    let section = Parser::new(0).parse_all(HELLO).find_map(|payload| match payload.unwrap() {
        Payload::MemorySection(section) => Some(section.range()),
        _ => None,
    });
    let mut wasm = HELLO.to_vec();
    // The section holds a count, flags and the number of pages.
    let section = section.unwrap();
    assert_eq!(section.end - section.start, 3);
    wasm[section.end as usize - 1] = 127;
    wasm
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_the_initial_image() {
    const REQUESTS: usize = 30;
    let node = Node::start().await;
    node.store.load(&hello_with_a_large_image(), "coracle.local/samples/large:latest").unwrap();
    let pod = node.sandbox("p").await;
    pod.run(with_memory_limit(container("large", &[]), 128 * MEBIBYTE)).await;
    let mut requests = Vec::new();
    for _ in 0..REQUESTS {
        let mut stream = pod.dial(8080).await;
        stream.write_all(b"POST /echo HTTP/1.1\r\nHost: p\r\nContent-Length: 4\r\n\r\nhe").await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        requests.push(stream);
    }
    // Each instance is still waiting for the rest of its request.
    assert_eq!(node.metric("container_processes").await, REQUESTS as u64);
}

// Threat model: Runaway guests
#[tokio::test(flavor = "multi_thread")]
async fn guest_that_only_returns_and_calls_the_host_can_be_stopped() {
    // wasmtime checks the epoch only in loops and at function entry. Unwinding this recursion takes hours.
    let calls = "(drop (call $random (i32.const 0) (i32.const 1000000)))".repeat(1000);
    let module = format!(
        r#"(module (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
        (memory (export "memory") 16)
        (func $f (param i32) (if (local.get 0) (then (call $f (i32.sub (local.get 0) (i32.const 1))))) {calls})
        (func (export "_start") (call $f (i32.const 5000))))"#
    );
    let node = Node::start().await;
    node.store.load(&wat::parse_str(module).unwrap(), "coracle.local/samples/unwind:latest").unwrap();
    let id = node.sandbox("p").await.run(container("unwind", &[])).await;
    while node.metric("container_processes").await == 0 {
        tokio::task::yield_now().await;
    }
    node.stop_container(&id, 0).await;
    assert_eq!(node.exited(&id).await.exit_code, 137);
}
