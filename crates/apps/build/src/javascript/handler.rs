//! Bundles an application that exports a fetch handler with the adapter in `languages/javascript/workers`.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_images::Selector;
use serde_json::json;

use super::interpreter::Interpreter;
use super::manifest::Manifest;
use super::output::{Framework, below};
use super::wrangler::{ASSETS_LOCATION, Wrangler};
use super::{image_path, join, main_module};
use crate::files::Files;

/// Source text that defines a handler.
const HANDLER_MARKS: [&str; 7] = [
    "export default",
    " as default",
    "export { default",
    "addEventListener('fetch'",
    "addEventListener(\"fetch\"",
    ".fire()",
    "hono/service-worker",
];
/// Source text that starts a server. Such a module often exports its application too, for tests.
const SERVER_MARKS: [&str; 2] = [".listen(", "@hono/node-server"];

/// The main module of a project without a start script, if it exports a handler instead of listening.
pub(super) fn detect(dir: &Path, manifest: &Manifest) -> Option<String> {
    if manifest.script("start").is_some() || Framework::detect(dir, manifest).is_some() {
        return None;
    }
    let main = main_module(dir, manifest)?;
    let text = std::fs::read_to_string(dir.join(&main)).ok()?;
    let has = |marks: &[&str]| marks.iter().any(|mark| text.contains(mark));
    (has(&HANDLER_MARKS) && !has(&SERVER_MARKS)).then_some(main)
}

/// Adds the bundle, the assets and the migrations to `files`, and returns the bundle's name.
pub(super) async fn build(
    interpreter: &Interpreter,
    dir: &Path,
    output: &Path,
    config: &Wrangler,
    selector: &Selector,
    files: &mut Files,
) -> Result<String> {
    if let Some(assets) = &config.assets {
        let name = assets.directory.as_deref().context("invalid assets: expected a directory")?;
        add_assets(dir, name, selector, files)?;
    }
    let mut settings = config.adapter_config();
    for (index, (name, location)) in config.migrations().enumerate() {
        let mut found = below(selector, &dir.join(name), &location)?;
        found.retain(|name, _| name.ends_with(".sql"));
        if !found.is_empty() {
            settings["d1"][index]["migrationsDirectory"] = image_path(&location).into();
        }
        files.extend(found);
    }

    // Next to the main module, paths that are relative to `import.meta.url` remain valid.
    let main = config.main.as_deref().map(|main| join("", main));
    let name =
        format!("{}.bundle.mjs", main.as_deref().filter(|main| !main.starts_with("..")).unwrap_or("worker"));
    let request = json!({
        "main": main.map(|main| dir.join(main)),
        "config": settings,
        "alias": config.alias,
        "define": config.define,
        "tsconfig": config.tsconfig,
        "output": output.join(&name),
    });
    interpreter.run("bundle.mjs", dir, &request).await.context("failed to bundle the application")?;
    files.extend(below(&Selector::new(output, &[])?, output, "")?);
    Ok(name)
}

fn add_assets(dir: &Path, name: &str, selector: &Selector, files: &mut Files) -> Result<()> {
    let path =
        dir.join(name).canonicalize().with_context(|| format!("failed to open the assets in {name}"))?;
    let mut assets = below(selector, &path, ASSETS_LOCATION)?;
    ensure!(!assets.is_empty(), "invalid assets: {name} has no files");
    assets.extend(below(selector, &path.join(".assetsignore"), &join(ASSETS_LOCATION, ".assetsignore"))?);

    // One copy is enough.
    files.retain(|_, file| path == dir || !file.starts_with(&path));
    files.extend(assets);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::javascript::tests::directory;

    #[test]
    fn distinguishes_a_handler_from_a_server() {
        for (manifest, source, is_handler) in [
            ("{}", "export default { fetch }", true),
            ("{}", "addEventListener('fetch', respond)", true),
            ("{}", "app.listen(8080); export default app", false),
            ("{}", "console.log()", false),
            (r#"{"scripts": {"start": "node index.js"}}"#, "export default app", false),
        ] {
            let dir = directory(&[("package.json", manifest), ("index.js", source)]);
            let manifest = Manifest::read(dir.path()).unwrap();
            assert_eq!(detect(dir.path(), &manifest).is_some(), is_handler, "{source}");
        }
    }
}
