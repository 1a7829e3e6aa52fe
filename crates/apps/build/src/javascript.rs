//! Bundles a JavaScript or TypeScript application into a layer, and builds the interpreter that loads it. The
//! interpreter depends only on the project's `wit` directory, so it usually comes from the cache.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;
use serde_json::Value;
use walkdir::WalkDir;

use crate::artifact::{self, Artifact};
use crate::tool::{Tool, generate, read_optional};
use crate::{cache, javascript_modules};

macro_rules! asset {
    ($name:literal) => {
        ($name, include_str!(concat!("../../../../languages/javascript/", $name)))
    };
}

const INTERPRETER_SOURCES: &[(&str, &str)] = &[
    asset!("interpreter.mjs"),
    asset!("crypto.js"),
    asset!("crypto-keys.js"),
    asset!("runtime/abi.js"),
    asset!("runtime/application.js"),
    asset!("runtime/body.js"),
    asset!("runtime/fetch.js"),
    asset!("runtime/form.js"),
    asset!("runtime/globals.js"),
    asset!("runtime/headers.js"),
    asset!("runtime/loop.js"),
    asset!("runtime/main.js"),
    asset!("runtime/messages.js"),
    asset!("runtime/server.js"),
    asset!("runtime/wire.js"),
    asset!("wit/world.wit"),
    ("wit/deps/crypto.wit", include_str!("../../../runtime/host-interfaces/wit/coracle-crypto-0.1.0.wit")),
    (
        "wit/deps/keyvalue.wit",
        include_str!("../../../runtime/host-interfaces/wit/wasi-keyvalue-0.2.0-draft2.wit"),
    ),
    ("wit/deps/sqlite.wit", include_str!("../../../runtime/host-interfaces/wit/fermyon-spin-sqlite.wit")),
];
const BUNDLE_SCRIPT: &str = include_str!("../../../../languages/javascript/bundle.mjs");
const JCO: &str = "@bytecodealliance/jco";
/// The build scripts use internals of this version. `.ci/run` installs the same one.
const JCO_VERSION: &str = "1.42.0";
const NODE_HINT: &str = "install Node.js from https://nodejs.org";
/// Where the handler is if package.json names no existing `main`.
const MAIN_FILES: [&str; 4] = ["src/index.ts", "src/index.js", "index.ts", "index.js"];

pub(crate) async fn build(dir: &Path, work: &Path) -> Result<Artifact> {
    let manifest = read_manifest(dir)?;
    let mut main = manifest["main"].as_str().into_iter().chain(MAIN_FILES).map(|file| dir.join(file));
    let main = main
        .find(|file| file.is_file())
        .context("failed to find the main module")
        .hint("create src/index.js, or set \"main\" in package.json; for a static site, deploy the build output, such as ./dist")?;
    let sections =
        ["dependencies", "devDependencies"].into_iter().filter_map(|key| manifest[key].as_object());
    let modified = |file: &str| dir.join(file).metadata().and_then(|file| file.modified()).ok();
    let is_outdated =
        modified("node_modules/.package-lock.json").is_some_and(|at| modified("package.json") > Some(at));
    if is_outdated || sections.flatten().any(|(package, _)| installed(dir, package).is_none()) {
        npm_install(dir).args(["--include=dev"]).run().await?;
    }
    let jco = jco(dir).await?;
    let interpreter = interpreter(dir, &jco).await?;

    javascript_modules::generate(work)?;
    let script = generate(work, "bundle.mjs", BUNDLE_SCRIPT)?;
    let root = work.join("bundle");
    let layer = work.join("bundle.tar.gz");
    Tool::new("node", dir, NODE_HINT).args([&script, &jco, &interpreter, &main, &root]).run().await?;
    artifact::write_layer(&root, &layer)?;
    Ok(Artifact { module: interpreter.join("interpreter.wasm"), layers: vec![layer] })
}

/// Returns the directory of the jco package: the project's if it has the right version, or else one in the cache.
async fn jco(dir: &Path) -> Result<PathBuf> {
    if let Some(own) = installed(dir, JCO)
        && read_manifest(&own)?["version"] == JCO_VERSION
    {
        return own.canonicalize().with_context(|| format!("failed to open {}", own.display()));
    }
    let install = async |prefix: &Path| {
        npm_install(dir).option("--prefix", prefix).args([format!("{JCO}@{JCO_VERSION}")]).run().await
    };
    Ok(cache::directory("jco", &[JCO_VERSION.as_bytes()], install).await?.join("node_modules").join(JCO))
}

/// Returns the cache entry with the output of `interpreter.mjs`.
async fn interpreter(dir: &Path, jco: &Path) -> Result<PathBuf> {
    let wit = Some(dir.join("wit")).filter(|wit| wit.is_dir());
    let wit_files = wit.as_deref().map(read_files).transpose()?.unwrap_or_default();
    let mut inputs = vec![JCO_VERSION.as_bytes()];
    inputs.extend(INTERPRETER_SOURCES.iter().map(|(_, source)| source.as_bytes()));
    inputs.extend(wit_files.iter().map(Vec::as_slice));
    let fill = async |output: &Path| {
        let context = || format!("failed to create a directory in {}", output.display());
        // In the project, its package.json and tsconfig.json would apply to these files.
        let sources = tempfile::tempdir_in(output).with_context(context)?;
        for name in ["runtime", "wit/deps"] {
            std::fs::create_dir_all(sources.path().join(name)).with_context(context)?;
        }
        for (name, source) in INTERPRETER_SOURCES {
            generate(sources.path(), name, source)?;
        }
        let node = Tool::new("node", dir, NODE_HINT).args(["--experimental-import-meta-resolve"]);
        node.args([sources.path().join("interpreter.mjs")]).args([jco, output]).args(&wit).run().await
    };
    cache::directory("javascript", &inputs, fill).await
}

fn read_files(dir: &Path) -> Result<Vec<Vec<u8>>> {
    let mut contents = Vec::new();
    for entry in WalkDir::new(dir).follow_links(true).sort_by_file_name() {
        let entry = entry.with_context(|| format!("failed to list {}", dir.display()))?;
        if entry.file_type().is_file() {
            contents.push(artifact::read(entry.path())?);
        }
    }
    Ok(contents)
}

fn read_manifest(package: &Path) -> Result<Value> {
    let path = package.join("package.json");
    let text = read_optional(&path)?.unwrap_or_default();
    serde_json::from_str(&text).with_context(|| format!("failed to parse {}", path.display()))
}

fn npm_install(dir: &Path) -> Tool {
    Tool::new("npm", dir, NODE_HINT).args(["install", "--no-audit", "--no-fund"])
}

/// Finds an entry of `node_modules` as Node.js does.
fn installed(dir: &Path, name: &str) -> Option<PathBuf> {
    dir.ancestors().map(|dir| dir.join("node_modules").join(name)).find(|path| path.exists())
}
