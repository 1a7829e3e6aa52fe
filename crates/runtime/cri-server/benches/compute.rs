//! Overhead of our limits for a CPU-bound program: `cargo bench -p coracle-cri-server --bench compute`.
//!
//! Three loops run as containers and in bare wasmtime, with and without epoch interruption. Runs are
//! interleaved, five rounds, and medians are reported. A container yields at every tick, for fairness and so
//! that it can be stopped promptly.
#![allow(clippy::unwrap_used, clippy::large_futures)]

mod node;

use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::{ContainerState, ContainerStatusRequest};
use coracle_images::Builtin;
use wasmtime::{Config, Engine, Instance, Module, Store};

use node::{Node, median, ms};

const ROUNDS: usize = 5;

/// Each takes about a second.
const LOOPS: [(&str, &str); 3] = [
    (
        "arithmetic",
        r#"(local $x i64) (local $n i64)
        (local.set $x (i64.const 88172645463325252))
        (loop $again
            (local.set $x (i64.xor (local.get $x) (i64.shl (local.get $x) (i64.const 13))))
            (local.set $x (i64.xor (local.get $x) (i64.shr_u (local.get $x) (i64.const 7))))
            (local.set $x (i64.xor (local.get $x) (i64.shl (local.get $x) (i64.const 17))))
            (br_if $again (i64.lt_u (local.tee $n (i64.add (local.get $n) (i64.const 1))) (i64.const 500000000))))
        (i64.store (i32.const 0) (local.get $x))"#,
    ),
    (
        "memory",
        r#"(local $at i32) (local $n i32)
        (loop $again
            (local.set $at (i32.and (i32.add (local.get $at) (i32.const 4160)) (i32.const 0xffff8)))
            (i64.store (local.get $at) (i64.add (i64.load (local.get $at)) (i64.const 1)))
            (br_if $again (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 700000000))))"#,
    ),
    ("calls", "(drop (call $fib (i32.const 41)))"),
];

#[tokio::main]
async fn main() {
    let mut node = Node::start().await;
    let with_epochs = Engine::new(Config::new().epoch_interruption(true)).unwrap();
    let without = Engine::new(&Config::new()).unwrap();
    println!("{:<12} {:>10} {:>14} {:>10}", "loop", "container", "with epochs", "without");
    for (name, body) in LOOPS {
        let module = wat::parse_str(format!(
            r#"(module (memory (export "memory") 17)
                (func $fib (param $n i32) (result i32)
                    (if (result i32) (i32.lt_u (local.get $n) (i32.const 2))
                        (then (local.get $n))
                        (else (i32.add
                            (call $fib (i32.sub (local.get $n) (i32.const 1)))
                            (call $fib (i32.sub (local.get $n) (i32.const 2)))))))
                (func (export "_start") {body}))"#
        ));
        let module = module.unwrap();
        let image = format!("bench.local/{name}:latest");
        let builtin = Builtin::new(Box::leak(module.clone().into_boxed_slice()));
        node.images.add_builtin(&image, builtin).unwrap();
        let pod = node.sandbox(name).await;
        let alone = [&with_epochs, &without].map(|engine| Module::new(engine, &module).unwrap());
        let mut times = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            times[0].push(ms(time_container(&mut node, &pod, &image).await));
            times[1].push(ms(plain(&alone[0])));
            times[2].push(ms(plain(&alone[1])));
        }
        let [container, with_epochs, without] = times.map(|times| median(&times));
        println!("{name:<12} {container:>7.0} ms {with_epochs:>11.0} ms {without:>7.0} ms");
    }
    node.stop().await;
}

/// Runs a container to completion and returns its run time.
async fn time_container(node: &mut Node, pod: &str, image: &str) -> Duration {
    let container_id = node.run(pod, image).await;
    loop {
        let request = ContainerStatusRequest { container_id: container_id.clone(), verbose: false };
        let status = node.client.container_status(request).await.unwrap().into_inner().status.unwrap();
        if status.state() == ContainerState::ContainerExited {
            assert_eq!(status.exit_code, 0, "{}", status.message);
            node.remove(&container_id).await;
            return Duration::from_nanos((status.finished_at - status.started_at) as u64);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn plain(module: &Module) -> Duration {
    let mut store = Store::new(module.engine(), ());
    if module.engine().get_epoch_interruption() {
        store.set_epoch_deadline(1);
    }
    let instance = Instance::new(&mut store, module, &[]).unwrap();
    let start = instance.get_typed_func::<(), ()>(&mut store, "_start").unwrap();
    let started_at = Instant::now();
    start.call(&mut store, ()).unwrap();
    started_at.elapsed()
}
