//! A directory with source code. Generated files go to its `.coracle` subdirectory, which can be deleted at any time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;
use coracle_images::Bundle;
use futures::future::LocalBoxFuture;

use crate::Language;
use crate::files::{self, Files, Selection};
use crate::processes::{self, Processes};
use crate::report;
use crate::runtime::Runtime;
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

enum Built {
    /// A module, with its files if they are not just those of the project.
    Module(Vec<u8>, Option<Files>),
    /// The directory of a static site.
    Site(PathBuf),
}

impl Project {
    /// Detects the language of `dir`.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::open_for(dir, None, None)
    }

    /// Unless `language` is set, the directory of a Go `package` selects Go, even in a repository whose root has another
    /// language or none.
    pub fn open_for(dir: &Path, language: Option<Language>, package: Option<&str>) -> Result<Self> {
        let dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
        let expected =
            "expected Cargo.toml, go.mod, package.json, pyproject.toml, requirements.txt or app.py";
        let of_package = package.and_then(|path| detect(&dir.join(path)));
        let language = language
            .or(of_package.filter(|language| *language == Language::Go))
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
            Language::JavaScript => &javascript::BUILD_FILES,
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
        let mut processes = Processes::read(&self.dir, self.language, &selection.processes)?;
        if self.language == Language::JavaScript {
            javascript::complete(&self.dir, &mut processes)?;
        }
        Ok(processes)
    }

    /// Whether a build can write anywhere in the project, as the scripts of a JavaScript project do.
    pub fn writes_files(&self) -> bool {
        self.language == Language::JavaScript
    }

    /// Whether a file that Git does not ignore has changed since `time`.
    pub fn is_edited_since(&self, selection: &Selection, time: SystemTime) -> bool {
        let files = files::selected(&self.dir, selection, &[]).unwrap_or_default();
        let mut times =
            files.values().filter_map(|path| path.metadata().and_then(|file| file.modified()).ok());
        times.any(|modified| (time..=SystemTime::now()).contains(&modified))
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
    pub fn bundle<'a>(
        &'a self,
        selection: &'a Selection,
        runtime: &'a dyn Runtime,
    ) -> LocalBoxFuture<'a, Result<Bundle>> {
        Box::pin(async move {
            let (module, files) = match self.build(selection, runtime).await? {
                Built::Module(module, files) => (module, files),
                Built::Site(dir) => return files::of_site(&dir, selection),
            };
            let mut bundle = Bundle::of_module(module.into())?;
            bundle.add_files(files.map_or_else(|| self.files(selection), Ok)?)?;
            Ok(bundle)
        })
    }

    /// Builds a module that can be deployed on its own. For an interpreter, that includes the project's files.
    pub fn module<'a>(
        &'a self,
        selection: &'a Selection,
        runtime: &'a dyn Runtime,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>>> {
        Box::pin(async move {
            let Built::Module(mut module, files) = self.build(selection, runtime).await? else {
                let error = anyhow!("{} is a static site, which has no module", self.name());
                bail!(error.hint("run `coracle deploy`, or create an archive with --output site.tar.gz"));
            };
            if matches!(self.language, Language::JavaScript | Language::Python) {
                let mut files = files.map_or_else(|| self.files(selection), Ok)?;
                if self.language == Language::JavaScript || self.processes(selection)?.reads_python_script() {
                    files = javascript::in_image(files);
                }
                artifact::embed(&mut module, &Bundle::layer(files)?);
            }
            Ok(module)
        })
    }

    fn files(&self, selection: &Selection) -> Result<Files> {
        // A Go command can be written to run in its module's directory or in its own.
        let mut dirs = vec![self.source_root(), self.dir()];
        dirs.dedup();
        let files = files::of_project(&dirs, selection, self.compiled_files())?;
        selection.check(&files)?;
        Ok(files)
    }

    async fn build(&self, selection: &Selection, runtime: &dyn Runtime) -> Result<Built> {
        report::note(format_args!("Building {} as a {:?} project", self.name(), self.language));
        self.compile(selection, runtime).await.with_context(|| format!("failed to build {}", self.name()))
    }

    async fn compile(&self, selection: &Selection, runtime: &dyn Runtime) -> Result<Built> {
        let dir = &self.dir;
        let mut processes = self.processes(selection)?;
        processes.report();
        let mut files = None;
        let mut module = match self.language {
            Language::Rust | Language::Go => self.compile_program(&mut processes, selection).await?,
            Language::JavaScript => {
                match javascript::build(dir, &self.work_dir()?, selection, &mut processes).await? {
                    javascript::Output::Site(dir) => return Ok(Built::Site(dir)),
                    javascript::Output::Program(artifact, collected) => {
                        files = Some(collected);
                        artifact.read()?
                    }
                }
            }
            Language::Python => {
                python::build(dir, &self.work_dir()?, selection, &mut processes, runtime).await?.read()?
            }
        };
        ensure!(
            module.starts_with(b"\0asm"),
            anyhow!("the toolchain produced a library instead of a WebAssembly module")
                .hint("specify the directory of the main package, such as cmd/server")
        );
        if matches!(self.language, Language::JavaScript | Language::Python) || !processes.are_implied() {
            artifact::embed(&mut module, &processes.layer(self.language)?);
        }
        Ok(Built::Module(module, files))
    }

    async fn compile_program(&self, processes: &mut Processes, selection: &Selection) -> Result<Vec<u8>> {
        let mut obstacles = Vec::new();
        let program = processes.for_one_program(&selection.variables, &mut obstacles);
        obstacle::ensure_none(&obstacles)?;
        if self.language == Language::Rust {
            return rust::build(&self.dir).await;
        }

        let mut options = self.go.clone();
        options.package = options.package.or_else(|| self.go_package(&program?));
        go::build(&self.dir, &options).await
    }

    /// The directory of the main package that a start command names, by its source or by its program.
    fn go_package(&self, program: &str) -> Option<String> {
        let source = match program.rsplit_once('/') {
            Some((directory, file)) if file.ends_with(".go") => directory,
            _ => program,
        };
        // `go install` names a program after its directory.
        let candidates = [source.to_owned(), format!("cmd/{}", processes::file_name(program))];
        candidates.into_iter().find(|directory| detect(&self.dir.join(directory)) == Some(Language::Go))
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
        ("Pipfile", Language::Python),
        ("setup.py", Language::Python),
    ];
    // The build reports a file that cannot be read.
    if Processes::read(dir, Language::Python, &BTreeMap::new()).is_ok_and(|processes| processes.runs_python())
    {
        return Some(Language::Python);
    }
    let workers = javascript::WRANGLER_FILES.map(|name| (name, Language::JavaScript));
    let marked = markers.into_iter().chain(workers).find(|(file, _)| dir.join(file).is_file());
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
    fn start_command_selects_the_go_package() {
        let dir = tempfile::tempdir().unwrap();
        for package in ["", "cmd/shop", "services/api"] {
            std::fs::create_dir_all(dir.path().join(package)).unwrap();
            std::fs::write(dir.path().join(package).join("main.go"), "").unwrap();
        }
        let project = Project::open(dir.path()).unwrap();
        for (program, package) in [
            ("bin/shop", Some("cmd/shop")),
            ("services/api", Some("services/api")),
            ("cmd/shop/main.go", Some("cmd/shop")),
            ("bin/other", None),
        ] {
            assert_eq!(project.go_package(program).as_deref(), package, "{program}");
        }
    }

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
            ("wrangler.toml index.html", Some(Language::JavaScript)),
            ("index.html", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            names.split(' ').for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
            assert_eq!(detect(dir.path()), language, "{names}");

            std::fs::write(dir.path().join("Procfile"), "web: cd src && gunicorn shop").unwrap();
            assert_eq!(detect(dir.path()), Some(Language::Python), "{names}");
        }
    }
}
