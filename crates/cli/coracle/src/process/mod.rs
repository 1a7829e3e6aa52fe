//! Process-wide state: the global allocator and the log subscriber.

pub mod heap;

pub use coracle_cli_support::logs;
