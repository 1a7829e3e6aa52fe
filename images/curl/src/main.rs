//! A subset of `curl` for HTTP/1.1, with curl's exit codes. Each request opens a new connection, so a Service
//! can pick a different endpoint each time.
//!
//! It uses sockets because `wasi:http` hides the status line and cannot skip certificate verification.

mod http;
mod net;
mod options;
mod tls;
mod transfer;
mod url;
mod write_out;

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use options::Options;
use transfer::Transfer;

/// Maximum delay between retries, unless `--retry-delay` is set.
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// A curl exit code and its error message.
type Failure = (u8, String);

fn main() {
    let code = run().unwrap_or_else(|(code, reason)| {
        eprintln!("curl: {reason}");
        code
    });
    let _ = io::stdout().flush();
    // On WASI 0.2, `std::process::exit` reports only success or failure.
    wasip2::cli::exit::exit_with_code(code);
}

/// Returns the exit code of the last transfer.
fn run() -> Result<u8, Failure> {
    let options = Options::new(std::env::args().skip(1))?;
    if options.version {
        println!("curl {} (Coracle's subset) rustls\nProtocols: http https", env!("CARGO_PKG_VERSION"));
        return Ok(0);
    }
    let mut code = 0;
    for index in 0..options.urls.len() {
        let transfer = with_retries(&options, index);
        code = transfer.code;
        let text = write_out::expand(&options.format, &transfer)?;
        io::stdout().write_all(text.as_bytes()).map_err(transfer::write_failed)?;
    }
    Ok(code)
}

fn with_retries(options: &Options, index: usize) -> Transfer {
    let started = Instant::now();
    let mut left = options.retries;
    let mut backoff = Duration::from_secs(1);
    loop {
        let transfer = Transfer::run(options, index);
        if transfer.code != 0 && (!options.is_silent || options.show_errors) {
            eprintln!("curl: ({}) {}", transfer.code, transfer.error);
        }
        let is_transient = match transfer.code {
            1.. if options.retry_all_errors => true,
            0 | 22 => [408, 429, 500, 502, 503, 504].contains(&transfer.head.status),
            7 => options.retry_refused,
            6 | 28 => true,
            _ => false,
        };
        let is_late = options.retry_limit.is_some_and(|limit| started.elapsed() >= limit);
        if !is_transient || left == 0 || is_late {
            return transfer;
        }
        let delay = options.retry_delay.unwrap_or(backoff);
        if !options.is_silent {
            eprintln!("Warning: Will retry in {} seconds. {left} retries left.", delay.as_secs());
        }
        std::thread::sleep(delay);
        (left, backoff) = (left - 1, BACKOFF_MAX.min(backoff * 2));
    }
}
