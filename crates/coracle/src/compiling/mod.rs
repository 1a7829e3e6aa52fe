//! Remote compilation: a server compiles modules for devices on request and signs the code.
//!
//! Below `/coracle/v1/code/{digest of the module}/{target}`, for nodes only:
//!
//! | request | response |
//! |---|---|
//! | `GET` | 200 with the code, and the signature in a header; 202 while compiling; 404 if the module is missing |
//! | `PUT` of the module | 202 |
//!
//! 429 means that the server is busy; 422 explains why the module cannot be compiled. The first device
//! uploads the module, whichever registry it came from, and the others only download.

mod device;
mod server;

pub(crate) use device::ServerCompiler;
pub(crate) use server::Compiler;

const PREFIX: &str = "/coracle/v1/code/";
/// The header with the signature, in hexadecimal.
const SIGNATURE: &str = "coracle-signature";
