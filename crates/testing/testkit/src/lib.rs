//! Starts Coracle clusters for Rust tests.
#![doc = include_str!("../README.md")]

mod process;
mod wait;

pub use process::{Builder, Cluster};
pub use wait::{eventually, pod_is_ready};

#[cfg(test)]
mod tests {
    #[test]
    fn the_readme_example_is_compiled() {
        let block = include_str!("../README.md").split("```").nth(1).expect("the README has a code block");
        let code = block.strip_prefix("rust,no_run\n").expect("the block is Rust");
        assert!(include_str!("../examples/readme.rs").contains(code));
    }
}
