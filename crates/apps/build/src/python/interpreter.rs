//! The interpreter component and its standard library, which all projects with the same world share.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::extensions;
use super::world::World;
use super::{Layer, create_dir, temporary_dir};
use crate::artifact;
use crate::cache;
use crate::report;
use crate::runtime::{Component, Runtime};
use crate::tool::{Tool, generate};

macro_rules! sources {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../../../../../languages/python/", $name)))),*] };
}

const SOURCES: &[(&str, &str)] = sources![
    "coracle_runtime/__init__.py",
    "coracle_runtime/asgi_server.py",
    "coracle_runtime/command.py",
    "coracle_runtime/entry_point.py",
    "coracle_runtime/event_loop.py",
    "coracle_runtime/exports.py",
    "coracle_runtime/extensions.py",
    "coracle_runtime/frameworks.py",
    "coracle_runtime/hashing.py",
    "coracle_runtime/hooks.py",
    "coracle_runtime/importer.py",
    "coracle_runtime/libpq/__init__.py",
    "coracle_runtime/libpq/authentication.py",
    "coracle_runtime/libpq/cancel.py",
    "coracle_runtime/libpq/connection.py",
    "coracle_runtime/libpq/conninfo.py",
    "coracle_runtime/libpq/driver.py",
    "coracle_runtime/libpq/errors.py",
    "coracle_runtime/libpq/escaping.py",
    "coracle_runtime/libpq/pool.py",
    "coracle_runtime/libpq/protocol.py",
    "coracle_runtime/libpq/result.py",
    "coracle_runtime/libpq/scram.py",
    "coracle_runtime/libpq/session.py",
    "coracle_runtime/libpq/settings.py",
    "coracle_runtime/libpq/startup.py",
    "coracle_runtime/libpq/transport.py",
    "coracle_runtime/network.py",
    "coracle_runtime/servers.py",
    "coracle_runtime/signals.py",
    "coracle_runtime/sockets.py",
    "coracle_runtime/sqlite.py",
    "coracle_runtime/startup.py",
    "coracle_runtime/threads.py",
    "coracle_runtime/tls.py",
    "coracle_runtime/tls_connection.py",
    "coracle_runtime/tls_errors.py",
    "coracle_runtime/unavailable.py",
    "coracle_runtime/wasi.py",
    "coracle_runtime/wsgi.py",
    "snapshot.py",
];
const BUILD_SCRIPTS: &[(&str, &str)] = sources![
    "build.py",
    "coracle_build/__init__.py",
    "coracle_build/imports.py",
    "coracle_build/sources.py",
    "coracle_build/start.py",
    "coracle_build/static_files.py",
];
const EXTENSION: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/send.wasm"));
/// componentize-py links only files with the suffix of its Python version.
const EXTENSION_FILE: &str = "_coracle_send.cpython-314-wasm32-wasi.so";
/// The time zone database. A project can depend on a later version.
const TZDATA: &str = "tzdata==2026.6";
const INSTALL_HINT: &str = "run `pip install componentize-py==0.25.1`";
const MODULE: &str = "python.wasm";

pub(super) struct Interpreter {
    /// A cache entry with the module and the standard library's sources. Its name identifies its inputs.
    pub(super) dir: PathBuf,
    /// A directory with `build.py` and its modules.
    scripts: PathBuf,
    world: World,
    tool: Box<dyn Component>,
}

impl Interpreter {
    pub(super) async fn for_project(project: &Path, work: &Path, runtime: &dyn Runtime) -> Result<Self> {
        let version = componentize(project).args(["--version"]).output().await?;
        check_version(version.trim())?;
        let world = World::of_project(project, work)?;
        let mut inputs = vec![version.as_bytes(), world.text.as_bytes(), EXTENSION];
        inputs.extend(SOURCES.iter().map(|(_, content)| content.as_bytes()));
        let fill = async |dir: &Path| {
            report::note("Preparing the Python interpreter, which later builds reuse");
            snapshot(project, &world, None, dir).await
        };
        let dir = cache::directory("python", &inputs, fill).await?;
        let module = dir.join(MODULE);
        let wasm = fs::read(&module).with_context(|| format!("failed to read {}", module.display()))?;
        let tool = runtime.load(coracle_images::local::open_images(None)?, wasm).await;
        let tool = tool.context("failed to load the Python interpreter")?;

        let scripts = work.join("scripts");
        create_dir(scripts.join("coracle_build"))?;
        for (name, content) in BUILD_SCRIPTS {
            generate(&scripts, name, content)?;
        }
        Ok(Self { dir, scripts, world, tool })
    }

    pub(super) fn module(&self) -> PathBuf {
        self.dir.join(MODULE)
    }

    /// Returns the module with the libraries that [`extensions::convert`] wrote to `libraries`, which may be empty.
    pub(super) async fn linked_module(&self, project: &Path, libraries: &Path) -> Result<PathBuf> {
        let names = extensions::files(libraries)?;
        if names.is_empty() {
            return Ok(self.module());
        }

        let contents: Vec<_> =
            names.iter().map(|name| extensions::read(&libraries.join(name))).collect::<Result<_, _>>()?;
        let mut inputs = vec![self.dir.as_os_str().as_encoded_bytes()];
        inputs.extend(extensions::SHIMS.iter().map(|(_, wasm)| *wasm));
        inputs.extend(names.iter().map(String::as_bytes));
        inputs.extend(contents.iter().map(Vec::as_slice));

        let fill = async |dir: &Path| {
            report::note("Linking native extensions into the Python interpreter, which later builds reuse");
            // The standard library is the same as without extensions, so only the module is cached.
            let scratch = temporary_dir(dir)?;
            snapshot(project, &self.world, Some(&std::path::absolute(libraries)?), scratch.path()).await?;
            fs::rename(scratch.path().join(MODULE), dir.join(MODULE)).context("failed to move the module")
        };
        let dir = cache::directory("python-linked", &inputs, fill).await;
        Ok(dir.context("failed to link the native extensions")?.join(MODULE))
    }

    /// The Python version, such as `3.14.0`.
    pub(super) fn version(&self) -> Result<String> {
        let path = self.dir.join("stdlib/version");
        fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
    }

    /// Returns the standard library as it is in an image.
    pub(super) async fn stdlib(&self, project: &Path) -> Result<Layer> {
        let mut inputs = vec![self.dir.as_os_str().as_encoded_bytes(), TZDATA.as_bytes()];
        inputs.extend(BUILD_SCRIPTS.iter().map(|(_, content)| content.as_bytes()));
        let fill = async |dir: &Path| {
            let wheels = temporary_dir(dir)?;
            let layer = Layer::in_dir(dir);
            let pip = host_python(project).args([
                "-m",
                "pip",
                "download",
                "--quiet",
                "--disable-pip-version-check",
            ]);
            pip.args(["--only-binary", ":all:", TZDATA]).option("--dest", wheels.path()).run().await?;
            let mounts = [("/in", wheels.path()), ("/out", &create_dir(layer.root.clone())?)];
            self.run::<()>("stdlib", json!({}), &mounts).await?;
            layer.write()
        };
        Ok(Layer::in_dir(&cache::directory("python-stdlib", &inputs, fill).await?))
    }

    /// Calls a step of `build.py` with keyword arguments, and returns its result. The step prints the cause of a failure.
    pub(super) async fn run<T: DeserializeOwned>(
        &self,
        step: &str,
        arguments: Value,
        mounts: &[(&str, &Path)],
    ) -> Result<T> {
        let exchange = tempfile::tempdir().context("failed to create a temporary directory")?;
        generate(exchange.path(), "request", &arguments.to_string())?;
        let stdlib = self.dir.join("stdlib");
        let mounts = [mounts, &[("/stdlib", &stdlib), ("/step", exchange.path())]].concat();

        let succeeded = self.tool.run(&["python", "/build.py", step], &self.scripts, &mounts).await;
        ensure!(
            succeeded.context("failed to run the Python interpreter")?,
            "failed to prepare the Python sources"
        );
        let response = artifact::read(&exchange.path().join("response"))?;
        serde_json::from_slice(&response).with_context(|| format!("invalid result of the step {step}"))
    }
}

pub(super) fn host_python(dir: &Path) -> Tool {
    Tool::new("python3", dir, "install Python with pip from https://www.python.org/downloads/")
}

fn componentize(project: &Path) -> Tool {
    Tool::new("componentize-py", project, INSTALL_HINT)
}

/// The snapshot and the extension depend on the internals of one release series.
fn check_version(printed: &str) -> Result<()> {
    let version = printed.trim_start_matches("componentize-py ");
    if version.starts_with("0.25.") {
        return Ok(());
    }
    Err(anyhow!("unsupported componentize-py version {version}: expected 0.25").hint(INSTALL_HINT))
}

async fn snapshot(project: &Path, world: &World, libraries: Option<&Path>, dir: &Path) -> Result<()> {
    let sources = temporary_dir(dir)?;
    let environment = temporary_dir(dir)?;
    create_dir(sources.path().join("coracle_runtime/libpq"))?;
    for (name, content) in SOURCES {
        generate(sources.path(), name, content)?;
    }
    let shims = if libraries.is_some() { extensions::SHIMS } else { &[] };
    for (name, wasm) in [(EXTENSION_FILE, EXTENSION)].iter().chain(shims) {
        fs::write(sources.path().join(name), wasm).with_context(|| format!("failed to write {name}"))?;
    }

    let mut tool = componentize(project).args(["--quiet", "--world", "coracle:python/interpreter"]);
    // Without an empty environment, componentize-py adds the worlds and libraries of all installed packages.
    create_dir(environment.path().join("lib/site-packages"))?;
    tool.command.env("VIRTUAL_ENV", environment.path());
    for path in &world.paths {
        tool = tool.option("--wit-path", path);
    }
    tool = tool
        .args(["componentize", "snapshot"])
        // snapshot.py and coracle_runtime/extensions.py depend on this order.
        .option("--python-path", sources.path())
        .option("--python-path", &create_dir(dir.join("stdlib"))?);
    if let Some(libraries) = libraries {
        tool = tool.option("--python-path", libraries);
    }
    tool.option("--output", &dir.join(MODULE)).run().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_other_toolchain_versions() {
        check_version("componentize-py 0.25.1").unwrap();
        assert!(check_version("componentize-py 0.26.0").is_err());
    }

    #[test]
    fn embedded_files_are_current() {
        let runtime = Path::new(concat!(env!("CORACLE_ROOT"), "/languages/python"));
        for package in ["coracle_build", "coracle_runtime"] {
            for file in extensions::files(&runtime.join(package)).unwrap() {
                let name = format!("{package}/{file}");
                let is_embedded = SOURCES.iter().chain(BUILD_SCRIPTS).any(|(source, _)| *source == name);
                assert!(is_embedded || !name.ends_with(".py"), "{name}");
            }
        }
    }
}
