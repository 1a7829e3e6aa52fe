//! Checks that the tests reuse the dependencies that `cargo build` compiles.
//!
//! If a test enables another feature of a dependency, Cargo compiles that dependency and all of its dependents again.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};

use crate::layers::tree;

/// Compares the features of the binary's dependencies with their features in `cargo test --workspace`.
///
/// # Errors
/// Lists the packages whose features differ.
pub fn check(root: &Path) -> Result<()> {
    let format = "--format={p} [{f}]";
    let build = tree(root, &[format, "--package=coracle", "--edges=no-dev"])?;
    let test = tree(root, &[format, "--workspace"])?;
    let rebuilt = rebuilt_packages(&build, &test);
    ensure!(
        rebuilt.is_empty(),
        "the tests enable more features of these packages than crates/cli/coracle/Cargo.toml does:\n{}",
        rebuilt.join("\n")
    );
    println!("features: the tests reuse the binary's dependencies");
    Ok(())
}

fn rebuilt_packages<'a>(build: &'a str, test: &'a str) -> Vec<&'a str> {
    let packages =
        |tree: &'a str| BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)")));
    packages(build).difference(&packages(test)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::rebuilt_packages;

    #[test]
    fn reports_changed_features_but_not_additional_packages() {
        let build = "serde v1.0.0 [std]\nserde v1.0.0 [std] (*)\ntokio v1.0.0 [rt]\n";
        let test = "proptest v1.0.0 []\nserde v1.0.0 [std]\ntokio v1.0.0 [rt,test-util]\n";
        assert_eq!(rebuilt_packages(build, test), ["tokio v1.0.0 [rt]"]);
    }
}
