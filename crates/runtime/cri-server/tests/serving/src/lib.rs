//! The same HTTP handler for WASI 0.2 and 0.3. The 0.3 guest is also a command, and uses 0.2
//! through the standard library.
//!
//! | Path | Behavior |
//! |---|---|
//! | `/` | Responds with the scheme and the number of requests that the instance has started |
//! | `/sleep/MS` | Logs `start`, sleeps, logs `end`, and responds like `/` |
//! | `/hold/MIB` | Holds that much memory for 200 ms, and responds like `/` |
//! | `/stream/MS` | Sends `first`, sleeps, and sends `last` |
//! | `/error` | Returns an error code |
//! | `/trap` | Traps |
//! | `/leak/MIB` | 0.2 only: leaks that much memory, and responds like `/` |
//! | `/once` | 0.2 only: returns without a response, unless this is the instance's first request |
//! | `/unfinished` | 0.2 only: returns without finishing the response's body |
//! | `/fetch/HOST`, `/grpc/HOST` | 0.3 only: responds with the status of a request to that host |
//! | `/echo` | 0.3 only: responds with the request body |
//!
//! A query is a request ID, which is appended to `/executions/ids`. `src/bin/sockets.rs` serves on a socket instead.

#[cfg(feature = "p3")]
mod command;
#[cfg(not(feature = "p3"))]
mod p2;
#[cfg(feature = "p3")]
mod p3;
mod routes;

use routes::{describe, parse};

const ERROR: &str = "table orders is missing";
const HOLD_MS: u64 = 200;

fn allocate(mib: u64) -> Vec<u8> {
    std::hint::black_box(vec![1; (mib as usize) << 20])
}
