//! Simulates bugs in a worker, for tests. Release builds do not contain this.
//!
//! If the node runs with `CORACLE_TEST_FAULTS=1`, executing `coracle-fault KIND` in a container triggers one.

use std::hint::{black_box, spin_loop};

use coracle_containers::backend::SessionKind;
use coracle_util::ipc::Channel;

use crate::protocol::ContainerCall;

pub(crate) fn trigger_if_requested(request: &ContainerCall, call: &Channel) {
    let (ContainerCall::ExecSync(args, _) | ContainerCall::Session(SessionKind::Exec(args), _)) = request
    else {
        return;
    };
    let [command, kind] = args.as_slice() else { return };
    if command != "coracle-fault" || std::env::var_os("CORACLE_TEST_FAULTS").is_none_or(|value| value != "1")
    {
        return;
    }
    match kind.as_str() {
        "abort" => std::process::abort(),
        "allocate" => loop {
            black_box(vec![1_u8; 1 << 20].leak());
        },
        "spin" => loop {
            spin_loop();
        },
        "hang" => loop {
            std::thread::park();
        },
        "garbage" => drop(call.send_blocking(&[u8::MAX; 32], &[])),
        _ => {}
    }
}
