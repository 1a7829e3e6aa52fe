//! `coracle new`: creates a project from one of the templates in `assets/templates`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::project_file;
use crate::cli::{Language, NewArgs};
use crate::terminal;

/// Maximum length of an application name, which is also a Service name.
const NAME_BYTES_MAX: usize = 63;

/// A template's file. Manifests are stored with a suffix, so that tools do not take them for this repository's.
macro_rules! template_file {
    ($language:literal, $path:literal $(, $suffix:literal)?) => {
        ($path, include_str!(concat!("../../assets/templates/", $language, "/", $path $(, $suffix)?)))
    };
}

pub(super) fn run(NewArgs { dir, language }: &NewArgs) -> Result<()> {
    let context = || format!("failed to create project {}", dir.display());
    let absolute = std::path::absolute(dir).with_context(context)?;
    let name = absolute.file_name().unwrap_or_default().to_string_lossy();
    ensure!(
        is_valid_name(&name),
        "invalid project name {name:?}: expected lowercase letters, digits and dashes, starting with a letter"
    );
    check_empty(dir).with_context(context)?;
    let settings = (project_file::FILE_NAME, include_str!("../../assets/templates/coracle.toml.in"));
    for (path, content) in template(*language).into_iter().chain([settings]) {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(dir))
            .and_then(|()| std::fs::write(&path, content.replace("{{name}}", &name)))
            .with_context(context)?;
    }
    terminal::note(format_args!("Created project {name}"));
    terminal::hint(format_args!("build and deploy it with `coracle run {} --watch`", dir.display()));
    Ok(())
}

fn template(language: Language) -> Vec<(&'static str, &'static str)> {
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
            template_file!("javascript", "coracle.d.ts"),
            (".gitignore", "/app.wasm\n/node_modules/\n"),
        ],
        Language::Python => vec![
            template_file!("python", "requirements.txt"),
            template_file!("python", "app.py"),
            (".gitignore", "/app.wasm\n__pycache__/\n"),
        ],
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Accepts a missing directory, or one that is empty apart from a Git repository.
fn check_empty(dir: &Path) -> Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != ".git" {
            bail!("the directory is not empty");
        }
    }
    Ok(())
}
