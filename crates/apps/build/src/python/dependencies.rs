//! Installs a project's dependencies for the embedded Python, and packs them as a layer.
//!
//! pip resolves them as for Linux. A distribution that needs a native extension is then replaced with the WebAssembly
//! wheel of the same version, if its authors publish one that can be linked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::interpreter::{Interpreter, host_python};
use super::requirements::{Requirements, name_of};
use super::{Layer, alternatives, create_dir, extensions, temporary_dir};
use crate::obstacle::Obstacle;
use crate::tool::{Tool, generate, read_optional};
use crate::{files, report};

const INSTALL_SCRIPT: &str = include_str!("../../../../../languages/python/install.py");
/// Uvicorn and what it needs for HTTP and WebSockets.
const UVICORN: [&str; 4] = ["click", "h11", "uvicorn", "wsproto"];

/// The installed dependencies.
pub(super) struct Dependencies {
    pub(super) layer: Layer,
    /// The directory with the extensions to link.
    pub(super) libraries: PathBuf,
    pub(super) installed: Installed,
}

/// What later builds need to know about the layer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Installed {
    /// The distributions that cannot work, by normalized name.
    pub(super) unavailable: BTreeMap<String, Unavailable>,
    /// The modules that cannot be imported, each with the distribution at fault.
    pub(super) broken: BTreeMap<String, String>,
    /// The names of the console scripts.
    pub(super) scripts: Vec<String>,
    notes: Vec<String>,
    /// What the layer was built from. `None` never matches.
    inputs: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Unavailable {
    pub(super) obstacle: Obstacle,
    /// Whether the project lists it, as opposed to another dependency.
    pub(super) is_listed: bool,
    /// Whether it matters only if the project imports it.
    pub(super) is_quiet: bool,
}

/// An item of the result of `survey` in `build.py`.
#[derive(Deserialize)]
struct Distribution {
    name: String,
    version: String,
    files: Vec<String>,
    extensions: Vec<String>,
    needs_extension: bool,
}

impl Dependencies {
    /// Installs them again only if their list has changed.
    pub(super) async fn install(
        interpreter: &Interpreter,
        dir: &Path,
        work: &Path,
        needs_uvicorn: bool,
    ) -> Result<Self> {
        let requirements = Requirements::read(dir, &interpreter.version()?).await?;
        let conversion = extensions::fingerprint();
        let tools = format!("{}\n{INSTALL_SCRIPT}\n{conversion}\n{needs_uvicorn}", interpreter.dir.display());
        let inputs = requirements.fingerprint().map(|lines| format!("{tools}\n{lines}"));
        let state = work.join("dependencies");
        let layer = Layer::in_dir(&state);
        let libraries = state.join("libraries");

        // A file that an interrupted build left incomplete counts as missing.
        let recorded = read_optional(&state.join("installed.json"))?.unwrap_or_default();
        let mut installed: Installed = serde_json::from_str(&recorded).unwrap_or_default();
        if inputs.is_none() || installed.inputs != inputs {
            files::remove_dir(&state)?;
            let installer = Installer {
                interpreter,
                project: dir,
                state: &state,
                requirements: &requirements,
                packages: create_dir(layer.root.join("usr/lib/python/site-packages"))?,
                root: &layer.root,
                libraries: &create_dir(libraries.clone())?,
                installed: Installed::default(),
            };
            installed = Installed { inputs, ..installer.run(needs_uvicorn).await? };
            layer.write()?;
            generate(&state, "installed.json", &serde_json::to_string(&installed)?)?;
        }
        installed.notes.iter().for_each(report::note);
        Ok(Self { layer, libraries, installed })
    }
}

struct Installer<'a> {
    interpreter: &'a Interpreter,
    project: &'a Path,
    state: &'a Path,
    requirements: &'a Requirements,
    root: &'a Path,
    packages: PathBuf,
    libraries: &'a Path,
    installed: Installed,
}

impl Installer<'_> {
    async fn run(mut self, needs_uvicorn: bool) -> Result<Installed> {
        self.install_listed().await.context("failed to install the dependencies")?;
        let distributions: Vec<Distribution> =
            self.interpreter.run("survey", json!({}), &[("/out", self.root)]).await?;
        for distribution in &distributions {
            self.adapt(distribution).await?;
        }

        let names: BTreeSet<_> =
            distributions.iter().map(|distribution| name_of(&distribution.name)).collect();
        for obstacle in names.iter().filter_map(|name| alternatives::concurrency_obstacle(name)) {
            let is_listed = self.is_listed(&obstacle.subject);
            let unavailable = Unavailable { is_listed, is_quiet: !is_listed, obstacle };
            self.installed.unavailable.entry(unavailable.obstacle.subject.clone()).or_insert(unavailable);
        }

        let mut supplements = if needs_uvicorn { UVICORN.to_vec() } else { Vec::new() };
        if self.installed.broken.contains_key("psycopg2") && !names.contains("psycopg") {
            supplements.push("psycopg");
            let note = "psycopg 3 replaces psycopg2, which has no WebAssembly wheel; Django selects it automatically, \
                        and SQLAlchemy before 2.1 needs a postgresql+psycopg:// URL";
            self.installed.notes.push(note.to_owned());
        }
        supplements.retain(|name| !names.contains(*name));
        if !supplements.is_empty() {
            // pip would warn about the scripts that it has installed before, which the layer omits.
            files::remove_dir(&self.packages.join("bin"))?;
            let install = self.pip(&self.packages, &self.with_options(&supplements))?.args(["--no-deps"]);
            install.run().await.with_context(|| format!("failed to install {}", supplements.join(", ")))?;
        }

        let arguments = json!({"unavailable": self.installed.broken});
        let compiled: Installed =
            self.interpreter.run("dependencies", arguments, &[("/out", self.root)]).await?;
        Ok(Installed { broken: compiled.broken, scripts: compiled.scripts, ..self.installed })
    }

    async fn install_listed(&mut self) -> Result<()> {
        let mut lines = self.requirements.lines.clone();
        lines.retain(|line| !self.omit(&name_of(line)));

        // pip requires hashes of all requirements or of none, and a lock has none for a repository or a directory.
        let is_locked = self.requirements.is_locked;
        let (hashed, others): (Vec<_>, Vec<_>) =
            lines.into_iter().partition(|line| is_locked && line.contains("--hash="));
        for lines in [hashed, others].iter().filter(|lines| !lines.is_empty()) {
            let pip = self.pip(&self.packages, lines)?.args(is_locked.then_some("--no-deps"));
            for name in pip.output().await?.lines() {
                self.omit(name);
            }
        }
        Ok(())
    }

    /// Records a distribution as unavailable if it is one that the build leaves out. Returns whether it is.
    fn omit(&mut self, name: &str) -> bool {
        let Some(module) = alternatives::omitted_module(name) else { return false };
        self.set_unavailable(name, name, "needs a native library".to_owned(), &[module]);
        true
    }

    /// Links a distribution's extensions, or records that they are unavailable.
    async fn adapt(&mut self, distribution: &Distribution) -> Result<()> {
        let name = name_of(&distribution.name);
        let subject = format!("{name} {}", distribution.version);
        let mut reason = "needs a native extension, and has no WebAssembly wheel for Python 3.14".to_owned();
        let wheel = temporary_dir(self.state)?;
        let is_wanted = distribution.needs_extension && !alternatives::is_optional(&name);
        if is_wanted && self.download(distribution, wheel.path()).await? {
            match extensions::convert(wheel.path(), self.libraries) {
                Ok(()) => {
                    self.installed.notes.push(format!("linking the WebAssembly wheel of {subject}"));
                    self.uninstall(distribution)?;
                    let names = extensions::files(wheel.path())?.into_iter();
                    let files = names.map(|name| (name.clone(), wheel.path().join(name))).collect();
                    return files::copy(&files, &self.packages, |_| true);
                }
                Err(extensions::Error::Unsupported(cause)) => reason = cause,
                Err(error) => return Err(error).with_context(|| format!("failed to convert {subject}")),
            }
        }
        if !distribution.extensions.is_empty() {
            let modules: Vec<_> = distribution.extensions.iter().map(String::as_str).collect();
            self.set_unavailable(&name, &subject, reason, &modules);
        }
        if let Some(unavailable) = self.installed.unavailable.get_mut(&name) {
            unavailable.is_quiet |= !distribution.needs_extension;
        }
        Ok(())
    }

    /// Unpacks the WebAssembly wheel of a distribution. Returns whether there is one.
    async fn download(&self, distribution: &Distribution, target: &Path) -> Result<bool> {
        let name = name_of(&distribution.name);
        let pinned = format!("{name}=={}", distribution.version);
        // The project's line has the hashes to verify. A lock can also have lines for other versions of Python.
        let is_hashed = |line: &&String| {
            let version = line.split_once("==").and_then(|(_, rest)| rest.split([' ', ';']).next());
            name_of(line) == name && version == Some(&distribution.version) && line.contains("--hash=")
        };
        let hashed = self.requirements.lines.iter().find(is_hashed);
        let lines = self.with_options(&[hashed.unwrap_or(&pinned)]);
        let platforms = extensions::PLATFORMS.iter().flat_map(|platform| ["--platform", platform]);
        let mut pip = self.pip(target, &lines)?.args(["--no-deps", "--only-binary", ":all:"]).args(platforms);

        let log = self.state.join("pip.log");
        pip.command
            .stderr(File::create(&log).with_context(|| format!("failed to create {}", log.display()))?);
        let Err(error) = pip.run().await else { return Ok(true) };
        // pip has the same exit code for all failures, and also finds no version if it cannot reach the index.
        let log = read_optional(&log)?.unwrap_or_default();
        if log.contains("No matching distribution found") && !log.contains("Retrying") {
            return Ok(false);
        }
        eprint!("{log}");
        Err(error.context(format!("failed to download the WebAssembly wheel of {name}")))
    }

    fn uninstall(&self, distribution: &Distribution) -> Result<()> {
        for file in &distribution.files {
            let path = self.packages.join(file);
            fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
        }
        Ok(())
    }

    fn set_unavailable(&mut self, name: &str, subject: &str, reason: String, modules: &[&str]) {
        let alternative = alternatives::alternative(name).to_owned();
        let unavailable = Unavailable {
            obstacle: Obstacle { subject: subject.to_owned(), reason, alternative },
            is_listed: self.is_listed(name),
            is_quiet: alternatives::is_optional(name),
        };
        self.installed.unavailable.insert(name.to_owned(), unavailable);
        self.installed.broken.extend(modules.iter().map(|module| ((*module).to_owned(), name.to_owned())));
    }

    /// A lock lists indirect dependencies too.
    fn is_listed(&self, name: &str) -> bool {
        self.requirements.lines.iter().any(|line| name_of(line) == name)
    }

    /// Adds the project's options that select package indexes.
    fn with_options(&self, requirements: &[&str]) -> Vec<String> {
        let prefixes =
            ["-i", "--index-url", "--extra-index-url", "--no-index", "-f", "--find-links", "--trusted-host"];
        let lines = self.requirements.lines.iter().map(String::as_str);
        let options = lines.filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)));
        options.chain(requirements.iter().copied()).map(str::to_owned).collect()
    }

    fn pip(&self, target: &Path, lines: &[String]) -> Result<Tool> {
        let script = generate(self.state, "install.py", INSTALL_SCRIPT)?;
        let file = generate(self.state, "requirements.txt", &lines.join("\n"))?;
        let pip = host_python(self.project)
            .args([script])
            .args([self.interpreter.version()?, alternatives::omitted_names()]);
        Ok(pip.option("--target", target).option("--requirement", &file))
    }
}
