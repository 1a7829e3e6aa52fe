//! The files of a new project. `{{name}}` in their content stands for the project's name.

use crate::Language;

/// The `coracle.toml` of every template.
pub const SETTINGS: &str = include_str!("../../../../languages/coracle.toml.in");

/// A template's file. Manifests are stored with a suffix, so that tools do not take them for this repository's.
macro_rules! template_file {
    ($language:literal, $path:literal $(, $suffix:literal)?) => {
        ($path, include_str!(concat!("../../../../languages/", $language, "/template/", $path $(, $suffix)?)))
    };
}

/// Returns the relative path and content of each file, except for [`SETTINGS`].
pub fn files(language: Language) -> Vec<(&'static str, &'static str)> {
    match language {
        Language::Rust => vec![
            template_file!("rust", "Cargo.toml", ".in"),
            template_file!("rust", "src/main.rs"),
            (".gitignore", "/app.wasm\n/target/\n"),
        ],
        Language::Go => vec![
            template_file!("go", "go.mod", ".in"),
            template_file!("go", "main.go"),
            (".gitignore", "/app.wasm\n"),
        ],
        Language::JavaScript => vec![
            template_file!("javascript", "package.json", ".in"),
            template_file!("javascript", "src/index.js"),
            template_file!("javascript", "tsconfig.json", ".in"),
            (".gitignore", "/app.wasm\n/node_modules/\n"),
        ],
        Language::Python => vec![
            template_file!("python", "requirements.txt"),
            template_file!("python", "app.py"),
            (".gitignore", "/app.wasm\n__pycache__/\n"),
        ],
    }
}
