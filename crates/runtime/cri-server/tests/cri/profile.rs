//! Profiles of running containers. Each test repeats a short profile until it has samples, however slow the machine is.

use coracle_cri::PROFILE_COMMAND;
use coracle_cri::runtime::v1::ExecRequest;
use futures::StreamExt as _;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::serving::{P2, P3};
use crate::support::{Node, TIMEOUT, container, exec, idle_container};

/// Calls `$hot` below `DEPTH` frames of `$recurse`, and sleeps in `$cold` for longer than a tick, forever.
const BURSTS: &str = r#"(module
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func $hot (local $n i32)
    (loop (br_if 0 (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 5000000)))))
  (func $recurse (param $depth i32)
    (if (local.get $depth)
      (then (call $recurse (i32.sub (local.get $depth) (i32.const 1))))
      (else (call $hot))))
  (func $cold
    (i32.store (i32.const 16) (i32.const 1))
    (i64.store (i32.const 24) (i64.const 20000000))
    (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))
    (loop))
  (func $main (export "_start") (loop (call $recurse (i32.const DEPTH)) (call $cold) (br 0))))"#;

/// An exec session over a WebSocket.
struct Session(WebSocketStream<TcpStream>);

#[derive(Debug)]
struct Output {
    stdout: String,
    stderr: String,
    status: String,
}

impl Session {
    async fn open(node: &Node, id: &str, command: &[&str]) -> Result<Self, tonic::Status> {
        let cmd = command.iter().map(|word| (*word).to_owned()).collect();
        let request = ExecRequest {
            container_id: id.to_owned(),
            cmd,
            stdout: true,
            stderr: true,
            ..Default::default()
        };
        let url = node.runtime.clone().exec(request).await?.into_inner().url;
        let mut request = url.replacen("http", "ws", 1).into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "v4.channel.k8s.io".parse().unwrap());
        let stream = TcpStream::connect(request.uri().authority().unwrap().as_str()).await.unwrap();
        Ok(Self(tokio_tungstenite::client_async(request, stream).await.unwrap().0))
    }

    async fn output(&mut self) -> Output {
        let mut channels: [Vec<u8>; 4] = Default::default();
        while channels[3].is_empty() {
            let message = self.0.next().await.unwrap().unwrap().into_data();
            channels[usize::from(message[0])].extend_from_slice(&message[1..]);
        }
        let [_, stdout, stderr, status] = channels.map(|bytes| String::from_utf8(bytes).unwrap());
        Output { stdout, stderr, status }
    }
}

async fn start_profile(node: &Node, id: &str, seconds: f32) -> Session {
    let seconds = format!("--seconds={seconds}");
    Session::open(node, id, &[PROFILE_COMMAND, "--format=folded", &seconds]).await.unwrap()
}

/// Repeats a short profile until its output satisfies `is_done`.
async fn profile_until(node: &Node, id: &str, mut is_done: impl FnMut(&Output) -> bool) {
    let mut last = None;
    let repeat = async { while !is_done(last.insert(start_profile(node, id, 0.2).await.output().await)) {} };
    let outcome = tokio::time::timeout(TIMEOUT, repeat).await;
    assert!(outcome.is_ok(), "timed out: {last:?}");
}

/// The microseconds of the folded stacks that start with `prefix`.
fn microseconds(folded: &str, prefix: &str) -> u64 {
    let lines = folded.lines().filter(|line| line.starts_with(prefix));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
}

async fn run_module(wasm: &[u8]) -> (Node, String) {
    let node = Node::start().await;
    node.store.load(wasm, "coracle.local/samples/app:latest").unwrap();
    let id = node.sandbox("p").await.run(container("app", &[])).await;
    (node, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn profile_names_the_hot_function() {
    let truncated = format!("[truncated];{}hot ", "recurse;".repeat(62));
    for (depth, stack) in [("0", "main;recurse;hot "), ("1000", &truncated)] {
        let (node, id) = run_module(&wat::parse_str(BURSTS.replace("DEPTH", depth)).unwrap()).await;
        let mut folded = String::new();
        profile_until(&node, &id, |output| {
            folded.push_str(&output.stdout);
            microseconds(&folded, stack) > 20_000 + 2 * microseconds(&folded, "main;cold ")
        })
        .await;
        node.stop_container(&id, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn profile_covers_instances_that_start_later() {
    for guest in [P2, P3] {
        let node = Node::start().await;
        node.store.load(guest, "coracle.local/samples/app:latest").unwrap();
        let pod = node.sandbox("p").await;
        let id = pod.run(container("app", &[])).await;
        profile_until(&node, &id, |output| {
            output.stderr.contains("was idle") && output.status.contains("NonZero")
        })
        .await;
        let requests = async {
            loop {
                assert!(pod.get(8080, "/").await.starts_with("HTTP/1.1 200"));
            }
        };
        // The guests are stripped.
        let is_done =
            |output: &Output| output.stdout.contains("wasm-function[") && output.status.contains("Success");
        tokio::select! {
            () = requests => {}
            () = profile_until(&node, &id, is_done) => {}
        }
    }
}

// Threat model: Profiles and traps
#[tokio::test(flavor = "multi_thread")]
async fn profile_ends_with_its_client_or_its_container() {
    let node = Node::start().await;
    let id = node.sandbox("p").await.run(idle_container("toolbox")).await;
    // Of two long profiles, one is rejected, which proves that the other is running.
    let start_long_profile = async || {
        let mut a = start_profile(&node, &id, 300.0).await;
        let mut b = start_profile(&node, &id, 300.0).await;
        let (rejected, is_a_running) = tokio::select! {
            output = a.output() => (output, false),
            output = b.output() => (output, true),
        };
        assert!(rejected.stderr.contains("already being profiled"), "{rejected:?}");
        if is_a_running { a } else { b }
    };
    drop(start_long_profile().await);
    profile_until(&node, &id, |output| output.stderr.contains("was idle")).await;

    let probe = exec(&node, &id, &[PROFILE_COMMAND, "--seconds=0.01"], 0).await.unwrap();
    let message = String::from_utf8_lossy(&probe.stderr);
    assert!(!message.contains("samples"), "probes and hooks must not start profiles: {message}");

    let mut running = start_long_profile().await;
    node.stop_container(&id, 0).await;
    let output = tokio::time::timeout(TIMEOUT, running.output()).await.unwrap();
    assert!(output.stderr.contains("the container exited"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_responds_before_its_program_has_loaded() {
    let (node, id) = run_module(&wat::parse_str(BURSTS.replace("DEPTH", "0")).unwrap()).await;
    // Only loading the program reveals this error, so it arrives on the stream, unless the load finishes at once.
    let mut accepted = None;
    for attempt in 0..20 {
        accepted = Session::open(&node, &id, &[&format!("app#missing{attempt}")]).await.ok();
        if accepted.is_some() {
            break;
        }
    }
    let output = accepted.expect("exec should not wait for the program").output().await;
    assert!(output.status.contains("exports no such function"), "{output:?}");
    node.stop_container(&id, 0).await;
}
