//! A directory with source code. Generated files go to its `.coracle` subdirectory, which can be deleted at any time.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use super::{go, javascript, python, rust};
use crate::cli::Language;
use crate::terminal;

const WORK_DIR: &str = ".coracle";

pub(in crate::commands) struct Project {
    /// An absolute path.
    dir: PathBuf,
    language: Language,
}

impl Project {
    pub(in crate::commands) fn open(dir: &Path) -> Result<Self> {
        let dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
        let expected = "expected Cargo.toml, go.mod, app.py or package.json";
        let language = detect(&dir)
            .with_context(|| format!("failed to detect the language of {}: {expected}", dir.display()))
            .hint(
                "create a project with `coracle new`; a static site needs an index.html and no source code",
            )?;
        Ok(Self { dir, language })
    }

    pub(in crate::commands) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The files that only the build reads, in `.gitignore` syntax. Python can import modules at run time, and a
    /// JavaScript file can be an asset.
    pub(in crate::commands) fn compiled_files(&self) -> &'static [&'static str] {
        match self.language {
            Language::Rust => &["*.rs", "Cargo.toml", "Cargo.lock", "/wit/"],
            Language::Go => &["*.go", "go.mod", "go.sum", "/vendor/"],
            Language::JavaScript => &["package-lock.json", "/wit/"],
            Language::Python => &["/wit/"],
        }
    }

    pub(in crate::commands) fn name(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The directory whose files the build reads. A Go command, such as `cmd/server`, uses its whole module.
    pub(in crate::commands) fn source_root(&self) -> &Path {
        let mut modules = self.dir.ancestors().filter(|dir| dir.join("go.mod").is_file());
        modules.next().filter(|_| self.language == Language::Go).unwrap_or(&self.dir)
    }

    /// Creates the directory for generated files.
    fn work_dir(&self) -> Result<PathBuf> {
        let work = self.dir.join(WORK_DIR);
        std::fs::create_dir_all(&work)
            .and_then(|()| std::fs::write(work.join(".gitignore"), "*\n"))
            .with_context(|| format!("failed to create {}", work.display()))?;
        Ok(work)
    }

    /// Builds and returns the module.
    pub(in crate::commands) async fn build(&self) -> Result<Vec<u8>> {
        terminal::note(format_args!("Building {}", self.name()));
        self.compile().await.with_context(|| format!("failed to build {}", self.name()))
    }

    async fn compile(&self) -> Result<Vec<u8>> {
        let (dir, work) = (&self.dir, &self.work_dir()?);
        let built = match self.language {
            Language::Rust => rust::build(dir).await?,
            Language::Go => go::build(dir, work).await?,
            Language::JavaScript => javascript::build(dir, work).await?,
            Language::Python => python::build(dir, work).await?,
        };
        let module = std::fs::read(&built).with_context(|| format!("failed to read {}", built.display()))?;
        ensure!(
            module.starts_with(b"\0asm"),
            anyhow!("the toolchain produced a library instead of a WebAssembly module")
                .hint("specify the directory of the main package, such as cmd/server")
        );
        Ok(module)
    }
}

/// JavaScript comes last, because projects in any language use npm for their front end.
fn detect(dir: &Path) -> Option<Language> {
    let markers = [
        ("Cargo.toml", Language::Rust),
        ("go.mod", Language::Go),
        ("main.go", Language::Go),
        ("app.py", Language::Python),
        ("app/__init__.py", Language::Python),
        ("package.json", Language::JavaScript),
    ];
    markers.into_iter().find(|(file, _)| dir.join(file).is_file()).map(|(_, language)| language)
}
