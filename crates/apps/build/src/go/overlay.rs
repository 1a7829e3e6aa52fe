//! Writes the overlay that applies the replacements to one build.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::packages::Package;
use super::replacements::{PACKAGES, STANDARD_LIBRARY, WRAPPERS};
use super::toolchain::Toolchain;
use crate::cache;
use crate::tool::generate;

/// Returns the argument for `-overlay`.
pub(super) async fn write(go: &Toolchain, packages: &[Package], temporary: &Path) -> Result<PathBuf> {
    let store = |name: &str, content: &str| generate(temporary, &name.replace('/', "-"), content);
    // Go reads each value in place of its key. An empty value hides the file.
    let mut files = BTreeMap::new();
    for &(path, content) in STANDARD_LIBRARY {
        files.insert(go.goroot.join("src").join(path), store(path, content)?);
    }
    for &(name, declaration, content) in WRAPPERS {
        let path = go.goroot.join("src").join(name);
        let Some(renamed) = rename_function(&path, declaration)? else { continue };
        files.insert(path.with_file_name("coracle.go"), store(&format!("{name}.wrapper"), content)?);
        files.insert(path, store(name, &renamed)?);
    }
    let mut edits = Vec::new();
    let mut directives = Vec::new();
    for &(path, change, content) in PACKAGES {
        let found = packages.iter().find(|package| package.import_path == path && package.dir.is_absolute());
        let Some(package) = found.filter(|package| change.applies_to(&package.go_files)) else { continue };
        let mut dir = package.dir.clone();
        let module = &package.module;
        // Go rejects overlays for its module cache, so the module is replaced with itself, under another path.
        if let Ok(module_dir) = module.dir.strip_prefix(&go.gomodcache)
            && !module.version.is_empty()
        {
            let alias = link(&go.gomodcache).await?.join(module_dir);
            dir = alias.components().chain(package.dir.strip_prefix(&module.dir)?.components()).collect();
            // Old modules have no go.mod in their directory.
            files.insert(alias.join("go.mod"), module.go_mod.clone());
            // `go work edit -replace` would mistake the `@` in the directory's name for a version.
            let name = &module.path;
            let version = &module.version;
            let quoted = serde_json::to_string(&alias)?;
            edits.push(format!("-dropreplace={name}@{version}"));
            directives.push(format!("replace {name} {version} => {quoted}\n"));
        }
        let hidden = package.go_files.iter().filter(|name| change.hides(name));
        files.extend(hidden.map(|name| (dir.join(name), PathBuf::new())));
        files.insert(dir.join("coracle.go"), store(path, content)?);
    }
    // The table is sorted, so packages of one module are adjacent.
    directives.dedup();
    if !edits.is_empty() {
        let (path, content) = go.edited_manifest(&edits).await?;
        files.insert(path, store("manifest", &[content, directives.concat()].concat())?);
    }
    store("overlay.json", &serde_json::to_string(&BTreeMap::from([("Replace", files)]))?)
}

/// Returns a file's content with `Original` appended to a function's name, or `None` if this Go release lacks it.
fn rename_function(path: &Path, declaration: &str) -> Result<Option<String>> {
    let source = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        source => source.with_context(|| format!("failed to read {}", path.display()))?,
    };
    let parts = source.split_once(&format!("{declaration}("));
    Ok(parts.map(|(before, after)| format!("{before}{declaration}Original({after}")))
}

/// Returns a link to the module cache. Go records its path in the module, so all builds use the same one.
async fn link(modules: &Path) -> Result<PathBuf> {
    let create = async |dir: &Path| {
        std::os::unix::fs::symlink(modules, dir.join("modules")).context("failed to link Go's module cache")
    };
    Ok(cache::directory("go", &[modules.as_os_str().as_bytes()], create).await?.join("modules"))
}

#[cfg(test)]
mod tests {
    use coracle_test_support::Go;

    use super::*;

    #[tokio::test]
    async fn patched_standard_library_passes_go_vet() -> Result<()> {
        let Some(installed) = Go::find() else { return Ok(()) };
        let temporary = tempfile::tempdir()?;
        let dir = temporary.path();
        let go = Toolchain::find(dir, dir, None).await?;
        let overlay = write(&go, &[], dir).await?;

        let files =
            STANDARD_LIBRARY.iter().map(|(file, _)| file).chain(WRAPPERS.iter().map(|(file, ..)| file));
        let packages: Vec<&Path> = files.filter_map(|file| Path::new(file).parent()).collect();
        // The standard library's tests use internals that the overlay replaces.
        let mut content: serde_json::Value = serde_json::from_slice(&std::fs::read(&overlay)?)?;
        for package in &packages {
            for entry in go.goroot.join("src").join(package).read_dir()? {
                let path = entry?.path().display().to_string();
                if path.ends_with("_test.go") {
                    content["Replace"][path] = "".into();
                }
            }
        }
        std::fs::write(&overlay, content.to_string())?;

        let mut vet = go.command("vet").args(["-trimpath"]).option("-overlay", &overlay).args(packages);
        vet.command.envs(installed.environment);
        vet.run().await
    }
}
