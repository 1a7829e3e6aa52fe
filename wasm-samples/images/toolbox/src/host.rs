//! What Coracle tells programs beyond WASI: processes, modes and users, and that the container is to stop. The
//! interfaces are documented in `crates/runtime/wit`, of which `wit/` has copies.

wit_bindgen::generate!({ path: "wit", world: "toolbox", generate_all });

pub use coracle::lifecycle::stop;
pub use coracle::permissions::permissions;
pub use coracle::process::processes::{self, Command, ErrorCode, Pipe, Process, Signal};
pub use wasi::io::poll::{Pollable, poll};
pub use wasi::io::streams::{InputStream, OutputStream};
