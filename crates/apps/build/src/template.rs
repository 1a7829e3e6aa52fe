//! The files of a new project. `{{name}}` in their content stands for the project's name.

use crate::Language;

/// The `coracle.toml` of every web service.
const SERVICE_SETTINGS: (&str, &str) =
    ("coracle.toml", include_str!("../../../../languages/coracle.toml.in"));
const JAVASCRIPT_IGNORED: (&str, &str) = (".gitignore", "/app.wasm\n/node_modules/\n");
const PYTHON_IGNORED: (&str, &str) = (".gitignore", "/app.wasm\n__pycache__/\n");

/// A template's file. Manifests are stored with a suffix, so that tools do not take them for this repository's.
macro_rules! template_file {
    ($directory:literal, $path:literal $(, $suffix:literal)?) => {
        ($path, include_str!(concat!("../../../../languages/", $directory, "/", $path $(, $suffix)?)))
    };
}

/// A kind of project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Template {
    /// A web service.
    Service(Language),
    /// A job that runs untrusted JavaScript.
    JavaScriptSandbox,
    /// A job that runs untrusted Python.
    PythonSandbox,
}

impl Template {
    /// Returns the relative path and content of each file.
    #[must_use]
    pub fn files(self) -> Vec<(&'static str, &'static str)> {
        match self {
            Self::Service(Language::Rust) => vec![
                SERVICE_SETTINGS,
                template_file!("rust/template", "Cargo.toml", ".in"),
                template_file!("rust/template", "src/main.rs"),
                (".gitignore", "/app.wasm\n/target/\n"),
            ],
            Self::Service(Language::Go) => vec![
                SERVICE_SETTINGS,
                template_file!("go/template", "go.mod", ".in"),
                template_file!("go/template", "main.go"),
                (".gitignore", "/app.wasm\n"),
            ],
            Self::Service(Language::JavaScript) => vec![
                SERVICE_SETTINGS,
                template_file!("javascript/template", "package.json", ".in"),
                template_file!("javascript/template", "src/index.js"),
                template_file!("javascript/template", "tsconfig.json", ".in"),
                JAVASCRIPT_IGNORED,
            ],
            Self::Service(Language::Python) => vec![
                SERVICE_SETTINGS,
                template_file!("python/template", "requirements.txt"),
                template_file!("python/template", "app.py"),
                PYTHON_IGNORED,
            ],
            Self::JavaScriptSandbox => vec![
                template_file!("javascript/sandbox", "coracle.toml", ".in"),
                template_file!("javascript/sandbox", "package.json", ".in"),
                JAVASCRIPT_IGNORED,
            ],
            Self::PythonSandbox => vec![
                template_file!("python/sandbox", "coracle.toml", ".in"),
                template_file!("python/sandbox", "requirements.txt"),
                PYTHON_IGNORED,
            ],
        }
    }
}
