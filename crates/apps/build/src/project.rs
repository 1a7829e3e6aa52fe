//! A directory with source code. Generated files go to its `.coracle` subdirectory, which can be deleted at any time.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;
use coracle_images::Bundle;
use futures::future::LocalBoxFuture;

use crate::Language;
use crate::files::{self, Files, Selection};
use crate::processes::{self, Processes};
use crate::report;
use crate::{artifact, go, javascript, obstacle, python, rust};

const WORK_DIR: &str = ".coracle";

/// A directory in one of the supported languages.
pub struct Project {
    /// An absolute path.
    dir: PathBuf,
    /// The detected language.
    pub language: Language,
    /// Applies only to Go projects.
    pub go: go::Options,
}

impl Project {
    /// Detects the language of `dir`.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::open_for(dir, None)
    }

    /// The directory of a Go `package` selects Go, even in a repository whose root has another language or none.
    pub fn open_for(dir: &Path, package: Option<&str>) -> Result<Self> {
        let dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
        let expected =
            "expected Cargo.toml, go.mod, package.json, pyproject.toml, requirements.txt or app.py";
        let language = package
            .and_then(|path| detect(&dir.join(path)))
            .filter(|language| *language == Language::Go)
            .or_else(|| detect(&dir))
            .with_context(|| format!("failed to detect the language of {}: {expected}", dir.display()))
            .hint(
                "create a project with `coracle new`; a static site needs an index.html and no source code",
            )?;
        Ok(Self { dir, language, go: go::Options::default() })
    }

    /// The project's absolute path.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The files that only the build reads, in `.gitignore` syntax. Python can import modules at run time, and a
    /// JavaScript file can be an asset.
    fn compiled_files(&self) -> &'static [&'static str] {
        match self.language {
            Language::Rust => &["*.rs", "Cargo.toml", "Cargo.lock", "/wit/"],
            Language::Go => &["*.go", "go.mod", "go.sum", "/vendor/"],
            Language::JavaScript => &["package-lock.json", "/wit/"],
            Language::Python => &["/wit/"],
        }
    }

    /// The name of the project's directory.
    pub fn name(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The directory whose files the build reads. A Go command, such as `cmd/server`, uses its whole module.
    pub fn source_root(&self) -> &Path {
        let mut modules = self.dir.ancestors().filter(|dir| dir.join("go.mod").is_file());
        modules.next().filter(|_| self.language == Language::Go).unwrap_or(&self.dir)
    }

    /// Reads the project's start commands.
    pub fn processes(&self, selection: &Selection) -> Result<Processes> {
        if self.language == Language::JavaScript {
            ensure!(selection.processes.is_empty(), "invalid coracle.toml: JavaScript projects have no [processes]");
            return Ok(Processes::default());
        }
        Processes::read(&self.dir, &selection.processes)
    }

    /// Creates the directory for generated files.
    fn work_dir(&self) -> Result<PathBuf> {
        let work = self.dir.join(WORK_DIR);
        std::fs::create_dir_all(&work)
            .and_then(|()| std::fs::write(work.join(".gitignore"), "*\n"))
            .with_context(|| format!("failed to create {}", work.display()))?;
        Ok(work)
    }

    /// Builds the module, and collects it with the project's files.
    pub fn bundle<'a>(&'a self, selection: &'a Selection) -> LocalBoxFuture<'a, Result<Bundle>> {
        Box::pin(async move {
            let mut bundle = Bundle::of_module(self.build(selection).await?.into())?;
            bundle.add_files(self.files(selection)?)?;
            Ok(bundle)
        })
    }

    /// Builds a module that can be deployed on its own. For an interpreter, that includes the project's files.
    pub fn module<'a>(&'a self, selection: &'a Selection) -> LocalBoxFuture<'a, Result<Vec<u8>>> {
        Box::pin(async move {
            let mut module = self.build(selection).await?;
            if matches!(self.language, Language::JavaScript | Language::Python) {
                artifact::embed(&mut module, &Bundle::layer(self.files(selection)?)?);
            }
            Ok(module)
        })
    }

    fn files(&self, selection: &Selection) -> Result<Files> {
        // A Go command can be written to run in its module's directory or in its own.
        let mut dirs = vec![self.source_root(), self.dir()];
        dirs.dedup();
        files::of_project(&dirs, selection, self.compiled_files())
    }

    async fn build(&self, selection: &Selection) -> Result<Vec<u8>> {
        report::note(format_args!("Building {}", self.name()));
        self.compile(selection).await.with_context(|| format!("failed to build {}", self.name()))
    }

    async fn compile(&self, selection: &Selection) -> Result<Vec<u8>> {
        let dir = &self.dir;
        let mut processes = self.processes(selection)?;
        processes.report();
        let mut module = match self.language {
            Language::Rust | Language::Go => self.compile_program(&mut processes, selection).await?,
            Language::JavaScript => javascript::build(dir, &self.work_dir()?).await?.read()?,
            Language::Python => python::build(dir, &self.work_dir()?, selection, &mut processes).await?.read()?,
        };
        ensure!(
            module.starts_with(b"\0asm"),
            anyhow!("the toolchain produced a library instead of a WebAssembly module")
                .hint("specify the directory of the main package, such as cmd/server")
        );
        if self.language == Language::Python || !processes.are_implied() {
            artifact::embed(&mut module, &processes.layer()?);
        }
        Ok(module)
    }

    async fn compile_program(&self, processes: &mut Processes, selection: &Selection) -> Result<Vec<u8>> {
        let mut obstacles = Vec::new();
        let program = processes.for_one_program(&selection.variables, &mut obstacles);
        obstacle::ensure_none(&obstacles)?;
        if self.language == Language::Rust {
            return rust::build(&self.dir).await;
        }

        // `go install` names a program after its directory.
        let directory = program.map(|program| format!("cmd/{}", processes::file_name(&program)));
        let mut options = self.go.clone();
        options.package = options.package.or(directory.filter(|directory| self.dir.join(directory).is_dir()));
        go::build(&self.dir, &options).await
    }
}

/// Whether `dir` can be published as a static site.
pub fn is_site(dir: &Path) -> Result<bool> {
    let list = || -> std::io::Result<Vec<String>> {
        dir.read_dir()?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    let names = list().with_context(|| format!("failed to list {}", dir.display()))?;
    let is_site = Bundle::is_site(&names) && Project::open(dir).is_err();
    Ok(is_site || dir.join(Bundle::SITE_MARKER).is_file())
}

/// Projects in any language use npm for their front end, so `package.json` comes late. It precedes only the files that
/// a JavaScript project can have for its Python tools.
fn detect(dir: &Path) -> Option<Language> {
    let markers = [
        ("Cargo.toml", Language::Rust),
        ("go.mod", Language::Go),
        ("go.work", Language::Go),
        ("main.go", Language::Go),
        ("app.py", Language::Python),
        ("app/__init__.py", Language::Python),
        ("manage.py", Language::Python),
        ("wsgi.py", Language::Python),
        ("asgi.py", Language::Python),
        ("package.json", Language::JavaScript),
        ("uv.lock", Language::Python),
        ("main.py", Language::Python),
        ("pyproject.toml", Language::Python),
        ("requirements.txt", Language::Python),
    ];
    let marked = markers.into_iter().find(|(file, _)| dir.join(file).is_file());
    marked.map(|(_, language)| language).or_else(|| {
        // The files of a Go command can have any name.
        let mut entries = dir.read_dir().ok()?.flatten();
        entries
            .any(|entry| entry.path().extension().is_some_and(|extension| extension == "go"))
            .then_some(Language::Go)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_the_language_of_mixed_projects() {
        for (names, language) in [
            ("manage.py package.json", Some(Language::Python)),
            ("pyproject.toml", Some(Language::Python)),
            ("main.py index.html", Some(Language::Python)),
            ("requirements.txt main.py package.json", Some(Language::JavaScript)),
            ("pyproject.toml Cargo.toml", Some(Language::Rust)),
            ("go.work package.json", Some(Language::Go)),
            ("server.go", Some(Language::Go)),
            ("embed.go package.json", Some(Language::JavaScript)),
            ("index.html", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            names.split(' ').for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
            assert_eq!(detect(dir.path()), language, "{names}");
        }
    }
}
