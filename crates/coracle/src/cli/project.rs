//! `coracle new` and `coracle build`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// `coracle new`.
#[derive(Debug, Args)]
pub struct NewArgs {
    /// Directory to create; its name is the application name.
    pub dir: PathBuf,
    /// Language of the project.
    #[arg(long, short, value_enum)]
    pub language: Language,
}

/// `coracle build`.
#[derive(Debug, Args)]
pub struct BuildArgs {
    /// Project directory.
    #[arg(default_value = ".")]
    pub dir: PathBuf,
    /// File to write the module to. A .tar or .tar.gz file also gets the project's files [default: DIR/app.wasm].
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// A language that has a template and a supported toolchain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Language {
    /// Rust with axum.
    Rust,
    /// Go with `net/http`.
    Go,
    /// JavaScript with Hono.
    #[value(name = "javascript", alias = "js")]
    JavaScript,
    /// Python with Flask.
    Python,
}
