//! Process-wide state: the global allocator, the memory footprint and the log subscriber.

pub mod footprint;
pub mod heap;
pub mod logs;
