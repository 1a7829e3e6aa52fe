//! The limits on the arguments of a host call, and on a component's tasks, streams and futures.

use coracle_cri::runtime::v1::ContainerStatus;

use crate::components::run;
use crate::support::{container, with_memory_limit};

/// The exit code after a trap.
const TRAPPED: i32 = 139;

/// A limit of 0 is none.
async fn run_with_limit(component: &str, limit_mib: i64) -> ContainerStatus {
    let config = with_memory_limit(container("app", &[]), limit_mib << 20);
    run(&wat::parse_str(component).unwrap(), config).await.0
}

/// A command that grows its memory by `mib`, and passes all of that as the first `copies` of two strings.
fn passing_its_memory(mib: u32, copies: u32) -> String {
    let pages = mib * 16;
    let first_bytes = mib << 20;
    let second_bytes = first_bytes * (copies - 1);
    format!(
        r#"(component
          (import "wasi:logging/logging@0.1.0-draft" (instance $logging
            (type $levels (enum "trace" "debug" "info" "warn" "error" "critical"))
            (export "level" (type $level (eq $levels)))
            (export "log" (func (param "level" $level) (param "context" string) (param "message" string)))))
          (core module $heap (memory (export "memory") 1))
          (core instance $heap (instantiate $heap))
          (core func $log (canon lower (func $logging "log") (memory (core memory $heap "memory"))))
          (core module $m
            (import "heap" "memory" (memory 1))
            (import "" "log" (func $log (param i32 i32 i32 i32 i32)))
            (func (export "run") (result i32)
              (drop (memory.grow (i32.const {pages})))
              (call $log (i32.const 2) (i32.const 0) (i32.const {first_bytes}) (i32.const 0) (i32.const {second_bytes}))
              (i32.const 0)))
          (core instance $i (instantiate $m (with "heap" (instance $heap)) (with "" (instance (export "log" (func $log))))))
          (func $run (result (result)) (canon lift (core func $i "run")))
          (instance $cli (export "run" (func $run)))
          (export "wasi:cli/run@0.2.0" (instance $cli)))"#
    )
}

/// A WASI 0.3 command that creates `streams` in each of its `turns`, and yields to the event loop in between.
fn creating_streams(streams: u32, turns: u32) -> String {
    format!(
        r#"(component
          (type $bytes (stream u8))
          (core func $new (canon stream.new $bytes))
          (core func $return (canon task.return (result (result))))
          (core module $m
            (import "" "new" (func $new (result i64)))
            (import "" "return" (func $return (param i32)))
            (global $turns (mut i32) (i32.const {turns}))
            (func $turn (export "run") (result i32) (local $created i32)
              (loop $again
                (drop (call $new))
                (local.set $created (i32.add (local.get $created) (i32.const 1)))
                (br_if $again (i32.lt_u (local.get $created) (i32.const {streams}))))
              (global.set $turns (i32.sub (global.get $turns) (i32.const 1)))
              ;; 1 yields, and 0 exits.
              (if (global.get $turns) (then (return (i32.const 1))))
              (call $return (i32.const 0))
              (i32.const 0))
            (func (export "callback") (param i32 i32 i32) (result i32) (call $turn)))
          (core instance $i (instantiate $m (with "" (instance (export "new" (func $new)) (export "return" (func $return))))))
          (func $run async (result (result)) (canon lift (core func $i "run") async (callback (core func $i "callback"))))
          (instance $cli (export "run" (func $run)))
          (export "wasi:cli/run@0.3.0" (instance $cli)))"#
    )
}

// Threat model: Host call arguments
#[tokio::test(flavor = "multi_thread")]
async fn arguments_can_be_as_large_as_the_memory() {
    // The second exceeds wasmtime's default of 128 MiB.
    for (mib, limit_mib) in [(30, 32), (130, 0)] {
        let status = run_with_limit(&passing_its_memory(mib, 1), limit_mib).await;
        assert_eq!(status.exit_code, 0, "{mib} MiB: {}", status.message);
    }
}

// Threat model: Host call arguments
#[tokio::test(flavor = "multi_thread")]
async fn arguments_that_share_their_data_cannot_exceed_the_memory_limit() {
    let status = run_with_limit(&passing_its_memory(17, 2), 32).await;
    assert_eq!(status.exit_code, TRAPPED);
    assert!(status.message.contains("too much data"), "{}", status.message);
}

// Threat model: Streams, futures, and tasks
#[tokio::test(flavor = "multi_thread")]
async fn streams_are_bounded_within_a_turn_and_charged_after_it() {
    // A stream costs 3 KiB. Half of the limit is available within one turn.
    for (streams, turns, limit_mib, expected) in [
        (2500, 1, 16, (0, "Completed")),
        (3000, 1, 16, (137, "OOMKilled")),
        (1000, 4, 16, (0, "Completed")),
        (1000, 7, 16, (137, "OOMKilled")),
        (21_000, 1, 0, (0, "Completed")),
        (11_000, 2, 0, (TRAPPED, "Error")),
    ] {
        let status = run_with_limit(&creating_streams(streams, turns), limit_mib).await;
        let case = format!("{turns} times {streams} streams in {limit_mib} MiB: {}", status.message);
        assert_eq!((status.exit_code, status.reason.as_str()), expected, "{case}");
    }
}
