//! The pure core of qualification: which steps exist, whether a step passed, and what the report says.

pub mod outcome;
pub mod previous;
pub mod report;
pub mod steps;
#[cfg(test)]
mod tests;
