//! Timestamped logging to stderr.

/// Like `eprintln!`, with a timestamp prefix.
macro_rules! log {
    ($($text:tt)*) => {
        eprintln!(
            "{} {}",
            humantime::format_rfc3339_micros(std::time::SystemTime::now()),
            format_args!($($text)*)
        )
    };
}

pub(crate) use log;
