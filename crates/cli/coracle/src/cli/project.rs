//! `coracle new` and `coracle build`.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};
use coracle_build::template::Template;

use super::BuildImageArgs;

/// `coracle new`.
#[derive(Debug, Args)]
pub struct NewArgs {
    /// Directory to create; its name is the application name.
    pub dir: PathBuf,
    /// Language of the project, which selects its template.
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
    /// Options of the Go toolchain.
    #[command(flatten)]
    pub go: GoArgs,
    /// The image to build.
    #[command(flatten)]
    pub image: BuildImageArgs,
}

/// The flags of `coracle build` for Go projects.
#[derive(Debug, Clone, Args)]
pub struct GoArgs {
    /// Go package to build, e.g. `./cmd/manager` [default: the module's only main package].
    #[arg(long, env = "CORACLE_BUILD_PACKAGE")]
    pub package: Option<String>,
    /// Go linker flags, e.g. `-X main.version=v1`.
    #[arg(long, env = "CORACLE_BUILD_LDFLAGS", value_name = "FLAGS", allow_hyphen_values = true)]
    pub ldflags: Option<String>,
    /// Go build tags.
    #[arg(long, env = "CORACLE_BUILD_TAGS", value_name = "TAG,...")]
    pub tags: Option<String>,
    /// Whether any of these is from the command line, rather than from an environment variable.
    #[arg(skip)]
    pub has_flags: bool,
}

impl GoArgs {
    /// Sets `has_flags`.
    pub(crate) fn detect_flags(&mut self, matches: &ArgMatches) {
        let is_flag = |name: &str| matches.value_source(name) == Some(ValueSource::CommandLine);
        self.has_flags = ["package", "ldflags", "tags"].into_iter().any(is_flag);
    }
}

/// A language that has a template. Its plain name selects a web service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Language {
    /// Rust with axum.
    Rust,
    /// Go with `net/http`.
    Go,
    /// JavaScript with Hono.
    #[value(name = "javascript")]
    JavaScript,
    /// Python with Flask.
    Python,
    /// A sandbox that runs untrusted JavaScript.
    #[value(name = "javascript-sandbox")]
    JavaScriptSandbox,
    /// A sandbox that runs untrusted Python.
    PythonSandbox,
}

impl From<Language> for Template {
    fn from(language: Language) -> Self {
        match language {
            Language::Rust => Self::Service(coracle_build::Language::Rust),
            Language::Go => Self::Service(coracle_build::Language::Go),
            Language::JavaScript => Self::Service(coracle_build::Language::JavaScript),
            Language::Python => Self::Service(coracle_build::Language::Python),
            Language::JavaScriptSandbox => Self::JavaScriptSandbox,
            Language::PythonSandbox => Self::PythonSandbox,
        }
    }
}
