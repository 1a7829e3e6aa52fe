//! Bundles a JavaScript or TypeScript `fetch` handler and builds a component from it with jco.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;
use serde_json::Value;

use super::tool::{Tool, WORLD, generate, read_optional, world};

const ENTRY: &str = include_str!("../../../assets/javascript/entry.js");
const FS: &str = include_str!("../../../assets/javascript/fs.js");
const FS_WIT: &str = include_str!("../../../assets/javascript/filesystem.wit");
const BUNDLE_CONFIG: &str = include_str!("../../../assets/javascript/bundle.mjs");
/// The version of WASI whose HTTP handler the JavaScript engine implements.
const WASI_VERSION: &str = "0.2.10";
/// Where the handler is if package.json names no existing `main`.
const MAIN_FILES: [&str; 4] = ["src/index.ts", "src/index.js", "index.ts", "index.js"];

pub(super) async fn build(dir: &Path, work: &Path) -> Result<PathBuf> {
    let manifest = read_optional(&dir.join("package.json"))?.unwrap_or_default();
    let manifest: Value = serde_json::from_str(&manifest).context("failed to parse package.json")?;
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
        let npm = Tool::new("npm", dir, "install Node.js from https://nodejs.org");
        npm.args(["install", "--include=dev", "--no-audit", "--no-fund"]).run().await?;
    }
    let import = Value::from(main.to_string_lossy()).to_string();
    let entry = generate(work, "entry.js", &ENTRY.replace("'{{main}}'", &import))?;
    let (jco, module) = (installed(dir, ".bin/jco").unwrap_or_else(|| "jco".into()), work.join("module"));
    let jco = Tool::new(jco, dir, "run `npm install --save-dev @bytecodealliance/jco`");
    let jco = jco.option("componentize", &entry).args(["--bundle"]);
    generate(work, "fs.js", FS)?;
    let jco = jco.option("--bundle-config", &generate(work, "bundle.mjs", BUNDLE_CONFIG)?);
    let default =
        WORLD.replace("world app {", "world app {\n  import wasi:filesystem/preopens@0.2.0;") + FS_WIT;
    jco.option("--wit", &world(dir, work, WASI_VERSION, &default)?).option("--out", &module).run().await?;
    Ok(module)
}

/// Finds an entry of `node_modules` as Node.js does.
fn installed(dir: &Path, name: &str) -> Option<PathBuf> {
    dir.ancestors().map(|dir| dir.join("node_modules").join(name)).find(|path| path.exists())
}
