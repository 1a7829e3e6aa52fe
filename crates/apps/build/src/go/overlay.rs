//! Writes the overlay that applies the replacements to one build.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::packages::{self, Package};
use super::replacements::{self, Change, NCRUCES_LOCKS, NCRUCES_VFS, PACKAGES, STANDARD_LIBRARY, WRAPPERS};
use super::sqlite;
use super::toolchain::Toolchain;
use crate::cache;
use crate::tool::generate;

/// The files that Go reads in place of others.
pub(super) struct Overlay<'a> {
    temporary: &'a Path,
    /// Go reads each value in place of its key. An empty value hides the file.
    files: BTreeMap<PathBuf, PathBuf>,
    stored: usize,
}

/// Returns the argument for `-overlay`.
pub(super) async fn write(go: &Toolchain, packages: &[Package], temporary: &Path) -> Result<PathBuf> {
    let mut overlay = Overlay { temporary, files: BTreeMap::new(), stored: 0 };
    overlay.patch_standard_library(go)?;
    overlay.patch_dependencies(go, packages).await?;
    sqlite::provide(go, packages, &mut overlay).await?;

    let content = serde_json::to_string(&BTreeMap::from([("Replace", overlay.files)]))?;
    generate(temporary, "overlay.json", &content)
}

/// Returns the name and the new content of each file of a package. A hidden file has no content.
pub(super) fn changed_files(package: &Package, changes: &[Change]) -> Result<Vec<(String, Option<String>)>> {
    // Some of these packages have hundreds of megabytes for other platforms, so nothing is read.
    if replacements::hides_all(changes) {
        let hidden = package.go_files.iter().map(|name| (name.clone(), None));
        return Ok(hidden.chain(added_files(changes)).collect());
    }

    let mut files = Vec::new();
    let names = package.go_files.iter().chain(&package.ignored_go_files);
    for name in names.filter(|name| !name.ends_with("_test.go")) {
        let path = package.dir.join(name);
        let source =
            std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
        files.push((name.clone(), replacements::apply(changes, name, source)));
    }
    files.extend(added_files(changes));
    Ok(files)
}

fn added_files(changes: &[Change]) -> impl Iterator<Item = (String, Option<String>)> {
    changes.iter().enumerate().filter_map(|(index, change)| {
        let content = match change {
            Change::Add(content) => (*content).to_owned(),
            Change::AddRelocated(content) => sqlite::relocate(content),
            _ => return None,
        };
        Some((format!("coracle{index}.go"), Some(content)))
    })
}

impl Overlay<'_> {
    pub(super) fn add(&mut self, path: PathBuf, content: &str) -> Result<()> {
        self.stored += 1;
        let stored = generate(self.temporary, &format!("overlay-{}", self.stored), content)?;
        self.redirect(path, stored);
        Ok(())
    }

    pub(super) fn redirect(&mut self, path: PathBuf, source: PathBuf) {
        self.files.insert(path, source);
    }

    fn patch_standard_library(&mut self, go: &Toolchain) -> Result<()> {
        for &(path, content) in STANDARD_LIBRARY {
            self.add(go.goroot.join("src").join(path), content)?;
        }
        for &(name, declaration, content) in WRAPPERS {
            let path = go.goroot.join("src").join(name);
            let Some(renamed) = rename_function(&path, declaration)? else { continue };
            self.add(path.with_file_name("coracle.go"), content)?;
            self.add(path, &renamed)?;
        }
        Ok(())
    }

    async fn patch_dependencies(&mut self, go: &Toolchain, packages: &[Package]) -> Result<()> {
        // The changes to this package make it import another.
        let mut implied = Vec::new();
        if packages.iter().any(|package| package.import_path == NCRUCES_VFS) {
            implied = packages::list(go, "-find", NCRUCES_LOCKS).await?;
        }

        let mut edits = Vec::new();
        let mut directives = Vec::new();
        for &(path, changes) in PACKAGES {
            let mut candidates = packages.iter().chain(&implied);
            let found = candidates.find(|package| package.import_path == path && package.dir.is_absolute());
            let Some(package) = found.filter(|package| replacements::applies(changes, &package.go_files))
            else {
                continue;
            };

            let mut dir = package.dir.clone();
            let module = &package.module;
            // Go rejects overlays for its module cache, so the module is replaced with itself, under another path.
            if let Ok(module_dir) = module.dir.strip_prefix(&go.gomodcache)
                && !module.version.is_empty()
            {
                let alias = link(&go.gomodcache).await?.join(module_dir);
                dir = alias.components().chain(package.dir.strip_prefix(&module.dir)?.components()).collect();
                // Old modules have no go.mod in their directory.
                self.redirect(alias.join("go.mod"), module.go_mod.clone());
                // `go work edit -replace` would mistake the `@` in the directory's name for a version.
                let name = &module.path;
                let version = &module.version;
                let quoted = serde_json::to_string(&alias)?;
                edits.push(format!("-dropreplace={name}@{version}"));
                directives.push(format!("replace {name} {version} => {quoted}\n"));
            }

            for (name, content) in changed_files(package, changes)? {
                match content {
                    Some(content) => self.add(dir.join(name), &content)?,
                    None => self.redirect(dir.join(name), PathBuf::new()),
                }
            }
        }

        directives.dedup();
        if !edits.is_empty() {
            let (path, content) = go.edited_manifest(&edits).await?;
            self.add(path, &[content, directives.concat()].concat())?;
        }
        Ok(())
    }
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
