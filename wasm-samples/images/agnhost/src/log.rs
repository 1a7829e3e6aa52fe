//! Lines with a time on the standard error.

/// Writes a line with the time, as `println!` formats it.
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
