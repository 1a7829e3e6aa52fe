//! Long-lived WASI 0.2 instances: initialization, growth of the pool, recycling and replacement.

use coracle_pod_network::Peer;
use futures::future::join_all;

use crate::serving::{FOREVER_MS, P2, abandon_request, logged, read_until, send, with_guests};
use crate::support::Pod;

const REUSE: [(&str, &str); 1] = [("http.coracle.dev/requests-per-instance", "1000")];

/// Makes the test guest reusable. The initializer runs `code`, and fails if that stores 1 at address 0.
fn with_initializer(code: &str) -> Vec<u8> {
    let text = wasmprinter::print_bytes(P2).unwrap();
    let guest = text.trim_end().strip_suffix(')').unwrap();
    wat::parse_str(format!(
        r#"{guest}
        (core module $setup
          (memory (export "memory") 1)
          (data (i32.const 4) "\0c\00\00\00\06\00\00\00no key")
          (func (export "initialize") (result i32) {code} (i32.const 0)))
        (core instance $setup (instantiate $setup))
        (func $setup (result (result (error string)))
          (canon lift (core func $setup "initialize") (memory (core memory $setup "memory"))))
        (instance $reusable (export "initialize" (func $setup)))
        (export "coracle:http/reusable@0.1.0" (instance $reusable)))"#
    ))
    .unwrap()
}

/// Requests a path until an instance handles it as its `number`th request.
async fn request_until(pod: &Pod<'_>, path: &str, number: u32) {
    loop {
        let response = pod.get(8080, path).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        if response.contains(&format!("request {number}\n")) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_is_initialized_in_advance_and_replaced_after_a_trap() {
    with_guests(&[&with_initializer("")], &[], 0, async |pod, _| {
        logged(pod, "initialized the application").await;
        assert!(pod.get(8080, "/trap").await.starts_with("HTTP/1.1 500"));
        while pod.node.metric("container_processes").await == 0 {}
        request_until(pod, "/", 20).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_handlers_do_not_block_other_requests() {
    with_guests(&[&with_initializer("")], &[], 0, async |pod, _| {
        let open = async |_| {
            let mut stream = send(pod.dial(8080).await, &format!("/stream/{FOREVER_MS}"), "").await;
            read_until(&mut stream, "first").await;
            stream
        };
        let _streams = join_all((0..8).map(open)).await;
        request_until(pod, "/", 2).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_queue_for_the_instances_that_fit() {
    with_guests(&[&with_initializer("(drop (memory.grow (i32.const 320)))")], &[], 64, async |pod, _| {
        for response in join_all((0..12).map(|_| pod.get(8080, "/sleep/50"))).await {
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        }
        assert!(pod.node.metric("container_processes").await <= 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_initialization_fails_requests() {
    with_guests(&[&with_initializer("(i32.store (i32.const 0) (i32.const 1))")], &[], 0, async |pod, _| {
        logged(pod, "failed to initialize the application: no key").await;
        for response in join_all((0..4).map(|_| pod.get(8080, "/"))).await {
            assert!(response.starts_with("HTTP/1.1 500"), "{response}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaking_instance_is_recycled_before_the_limit() {
    with_guests(&[P2, &with_initializer("")], &REUSE, 64, async |pod, _| {
        for _ in 0..20 {
            request_until(pod, "/leak/2", 3).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_a_reused_instance_ignores_is_repeated() {
    with_guests(&[P2], &REUSE, 0, async |pod, _| {
        while !pod.log("app").concat().contains("no longer reused") {
            request_until(pod, "/once", 1).await;
        }
        assert!(pod.get(8080, "/").await.contains("request 1\n"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_that_returns_early_does_not_hang_its_request() {
    with_guests(&[&with_initializer("")], &[], 0, async |pod, _| {
        assert!(pod.get(8080, "/unfinished").await.starts_with("HTTP/1.1 200"));
        while !pod.get(8080, "/once").await.contains("no response") {}
        request_until(pod, "/", 5).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reuse_ends_if_second_requests_trap() {
    with_guests(&[P2], &REUSE, 0, async |pod, _| {
        while !pod.log("app").concat().contains("no longer reused") {
            request_until(pod, "/", 1).await;
            // The first of these might not get the used instance.
            for _ in 0..3 {
                assert!(pod.get(8080, "/trap").await.starts_with("HTTP/1.1 500"));
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn initialized_instance_outlasts_a_late_probe() {
    with_guests(&[&with_initializer("")], &[], 0, async |pod, _| {
        abandon_request(pod, Peer::Kubelet, "User-Agent: kube-probe/1\r\n").await;
    })
    .await;
}
