//! Builds source code into WebAssembly applications, for `coracle build` and `coracle deploy DIR`.
//!
//! Start at [`project::Project`], which detects a directory's language. Each language has a module that runs its
//! toolchain and embeds its runtime from the repository's `languages` directory.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod artifact;
mod cache;
pub mod dockerfile;
pub mod files;
pub mod go;
mod javascript;
#[cfg(test)]
mod language_tests;
mod obstacle;
pub mod processes;
mod procfile;
pub mod project;
mod python;
pub mod report;
pub mod runtime;
mod rust;
pub mod sources;
pub mod spin;
pub mod template;
mod tool;

/// A language that has a template and a supported toolchain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Language {
    /// Built with Cargo.
    Rust,
    /// Built with `go build` and an overlay.
    Go,
    /// Run by an interpreter with QuickJS and the library of Node.js.
    JavaScript,
    /// Bundled with an interpreter that componentize-py builds.
    Python,
}
