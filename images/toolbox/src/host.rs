//! Bindings for Coracle's WASI extensions: processes, file permissions and stop notifications. `wit/`
//! contains copies of the runtime's interface definitions.

wit_bindgen::generate!({ path: "wit", world: "toolbox", generate_all });

pub use coracle::lifecycle::stop;
pub use coracle::permissions::permissions;
pub use coracle::process::processes::{self, Command, ErrorCode, Pipe, Process, Signal};
pub use wasi::io::poll::{Pollable, poll};
pub use wasi::io::streams::{InputStream, OutputStream};
