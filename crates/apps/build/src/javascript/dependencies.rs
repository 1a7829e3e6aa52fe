//! Packs the production dependencies as a layer.
//!
//! They are copied from the installation that the build used, which includes patches and generated code. Layers have no
//! symbolic links, so each package gets a place at which Node.js finds it, whichever package manager installed it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use coracle_images::{Bundle, Digest, Selector};
use coracle_util::durable;
use walkdir::WalkDir;

use super::manifest::{self, Manifest};
use super::{in_image, join, native, output};
use crate::files::Files;
use crate::tool::{generate, read_optional};

/// A cycle of packages with conflicting versions would nest forever. More packages fail the build.
const PACKAGES_MAX: usize = 10_000;
/// The same, for the length of a package's path in the image.
const LOCATION_BYTES_MAX: usize = 700;
/// The ends of the names of files that Node.js does not load, or that the interpreter cannot.
const UNUSED: [&str; 10] = [
    ".cjs.map",
    ".d.cts",
    ".d.mts",
    ".d.ts",
    ".flow",
    ".js.map",
    ".mjs.map",
    ".node",
    ".ts.map",
    ".tsbuildinfo",
];
const DOCUMENTATION: [&str; 3] = ["changelog.md", "history.md", "readme.md"];

/// A directory whose modules import packages.
pub(super) struct Importer {
    pub(super) dir: PathBuf,
    /// Its path relative to the project.
    pub(super) location: String,
    /// Each with whether it is optional. Those that are not installed are skipped.
    pub(super) packages: Vec<(String, bool)>,
}

/// The packages of an image.
#[derive(Default)]
pub(super) struct Dependencies {
    /// By path relative to the project.
    packages: BTreeMap<String, Package>,
    files: Files,
}

pub(super) struct Package {
    pub(super) name: String,
    /// The package that imports it, unless the project does.
    pub(super) parent: Option<String>,
    pub(super) is_optional: bool,
    pub(super) is_native: bool,
    dir: PathBuf,
}

impl Dependencies {
    pub(super) fn collect(importers: &[Importer]) -> Result<Self> {
        let mut dependencies = Self::default();
        for importer in importers {
            dependencies.add(importer).context("failed to collect the dependencies")?;
        }
        Ok(dependencies)
    }

    pub(super) fn packages(&self) -> impl Iterator<Item = &Package> {
        self.packages.values()
    }

    /// Returns the layer, unless it would be empty. It is written again only if a file has changed.
    pub(super) fn layer(self, work: &Path) -> Result<Option<PathBuf>> {
        if self.files.is_empty() {
            return Ok(None);
        }
        let mut listing = String::new();
        for (name, path) in &self.files {
            let file = path.metadata().with_context(|| format!("failed to read {}", path.display()))?;
            // Package managers can set the modification time, but not the time of the last status change.
            writeln!(listing, "{name} {} {} {} {}", file.ino(), file.len(), file.ctime(), file.ctime_nsec())?;
        }
        let fingerprint = Digest::of(listing.as_bytes()).to_hex();

        let layer = work.join("node_modules.tar.gz");
        let record = "node_modules.digest";
        if !layer.is_file() || read_optional(&work.join(record))?.as_ref() != Some(&fingerprint) {
            generate(work, record, "")?;
            let content =
                Bundle::layer(in_image(self.files)).context("failed to archive the dependencies")?;
            durable::write(&layer, content)
                .with_context(|| format!("failed to write {}", layer.display()))?;
            generate(work, record, &fingerprint)?;
        }
        Ok(Some(layer))
    }

    /// Places all dependencies of a package before any of theirs, so that no package hides one that is already in use.
    fn add(&mut self, importer: &Importer) -> Result<()> {
        let mut queue = VecDeque::from([(importer.location.clone(), importer.packages.clone())]);
        while let Some((location, imports)) = queue.pop_front() {
            let parent = if location == importer.location { None } else { self.packages.get(&location) };
            let parent_dir = parent.map_or(&importer.dir, |parent| &parent.dir).clone();
            let parent_name = parent.map(|parent| parent.name.clone());
            let is_parent_optional = parent.is_some_and(|parent| parent.is_optional);

            for (name, is_optional) in imports {
                let is_optional = is_optional || is_parent_optional;
                let Some(dir) = manifest::installed(&parent_dir, &name) else { continue };
                let manifest = Manifest::read(&dir)?;
                if manifest.is_for_one_platform() {
                    if let Some(parent) = self.packages.get_mut(&location) {
                        parent.is_native = true;
                    }
                    continue;
                }

                let home = match self.visible(&location, &name) {
                    Some(package) if package.dir == dir => {
                        package.is_optional &= is_optional;
                        continue;
                    }
                    None if manifest::installed(&importer.dir, &name).is_none_or(|own| own == dir) => {
                        &importer.location
                    }
                    _ => &location,
                };
                let target = join(home, &format!("node_modules/{name}"));
                if self.packages.contains_key(&target) {
                    // An earlier importer in the same directory has its own copy.
                    continue;
                }
                ensure!(
                    self.packages.len() < PACKAGES_MAX && target.len() < LOCATION_BYTES_MAX,
                    "too many packages, or {name} is nested too deeply"
                );

                let is_native = self.add_files(&name, &dir, &target)? || native::is_known(&name);
                let package = Package { name, parent: parent_name.clone(), is_optional, is_native, dir };
                self.packages.insert(target.clone(), package);
                queue.push_back((target, manifest.production_dependencies()));
            }
        }
        Ok(())
    }

    /// The package that a module at `location` would import as `name`.
    fn visible(&mut self, location: &str, name: &str) -> Option<&mut Package> {
        let directories = Path::new(location).ancestors();
        let mut candidates =
            directories.map(|dir| join(&dir.to_string_lossy(), &format!("node_modules/{name}")));
        let found = candidates.find(|candidate| self.packages.contains_key(candidate))?;
        self.packages.get_mut(&found)
    }

    /// The files of the packages, including those that link to a directory of the workspace.
    pub(super) fn files(&self) -> &Files {
        &self.files
    }

    /// Returns whether the package has a native add-on.
    fn add_files(&mut self, package: &str, dir: &Path, location: &str) -> Result<bool> {
        let is_published = dir.iter().any(|part| part == "node_modules");
        let files = if is_published { published_files(dir)? } else { linked_files(dir)? };
        let is_native = files.keys().any(|name| name.ends_with(".node") || name == "binding.gyp");

        for (name, path) in files {
            // The compiler reads its own declaration files.
            let is_unused = package != "typescript" && UNUSED.iter().any(|end| name.ends_with(end));
            if !is_unused && !DOCUMENTATION.contains(&name.to_lowercase().as_str()) {
                self.files.insert(join(location, &name), path);
            }
        }
        Ok(is_native)
    }
}

impl Importer {
    /// The package at `location` in the project, with the dependencies in its manifest.
    pub(super) fn of_package(project: &Path, location: &str) -> Result<Self> {
        let dir = project.join(location);
        let packages = Manifest::read(&dir)?.production_dependencies();
        Ok(Self { dir, location: location.to_owned(), packages })
    }

    /// A framework's output, with the packages that it has copied to its `node_modules`. Those that the project does not
    /// list count as optional.
    pub(super) fn of_output(dir: &Path, location: &str, project: &Manifest) -> Self {
        let list = |dir: PathBuf| {
            let entries = dir.read_dir().into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
        };
        let modules = dir.join("node_modules");
        let mut names = Vec::new();
        for name in list(modules.clone()) {
            if name.starts_with('@') {
                names.extend(list(modules.join(&name)).map(|member| format!("{name}/{member}")));
            } else if !name.starts_with('.') {
                names.push(name);
            }
        }
        names.sort();

        let packages = names.into_iter().map(|name| (name.clone(), !project.lists("dependencies", &name)));
        Self { dir: dir.to_owned(), location: location.to_owned(), packages: packages.collect() }
    }
}

fn published_files(dir: &Path) -> Result<Files> {
    let walker = WalkDir::new(dir).into_iter();
    let mut files = Files::new();
    for entry in walker.filter_entry(|entry| entry.depth() != 1 || entry.file_name() != "node_modules") {
        let entry = entry.with_context(|| format!("failed to list {}", dir.display()))?;
        if entry.file_type().is_file() {
            files.insert(entry.path().strip_prefix(dir)?.to_string_lossy().into_owned(), entry.into_path());
        }
    }
    Ok(files)
}

/// A package of the workspace is a working directory, which can have secrets as the project can.
fn linked_files(dir: &Path) -> Result<Files> {
    let selector = Selector::new(dir, &[])?;
    let mut files = selector.unignored(dir, &[])?;
    let built = output::built_files(&selector, dir, &files)?;
    files.extend(built);
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::javascript::tests::directory;

    fn collect(dir: &Path) -> Dependencies {
        Dependencies::collect(&[Importer::of_package(&dir.canonicalize().unwrap(), "").unwrap()]).unwrap()
    }

    #[test]
    fn replaces_links_with_a_tree_that_resolves_the_same_versions() {
        let dir = directory(&[
            (
                "package.json",
                r#"{"dependencies": {"a": "", "b": "", "own": ""}, "devDependencies": {"dev": ""}}"#,
            ),
            ("node_modules/dev/index.js", ""),
            ("node_modules/.pnpm/a/node_modules/a/package.json", r#"{"dependencies": {"b": "", "c": ""}}"#),
            ("node_modules/.pnpm/a/node_modules/a/index.d.ts", ""),
            ("node_modules/.pnpm/b1/node_modules/b/one.js", ""),
            ("node_modules/.pnpm/b2/node_modules/b/two.js", ""),
            ("node_modules/.pnpm/c/node_modules/c/package.json", r#"{"peerDependencies": {"a": ""}}"#),
            ("own/package.json", "{}"),
            ("own/.gitignore", "dist\nkey.pem"),
            ("own/.env", ""),
            ("own/key.pem", ""),
            ("own/dist/index.js", ""),
        ]);
        let modules = dir.path().join("node_modules");
        for (link, target) in [
            ("a", ".pnpm/a/node_modules/a"),
            ("b", ".pnpm/b2/node_modules/b"),
            ("own", "../own"),
            (".pnpm/a/node_modules/b", ".pnpm/b1/node_modules/b"),
            (".pnpm/a/node_modules/c", ".pnpm/c/node_modules/c"),
            (".pnpm/c/node_modules/a", ".pnpm/a/node_modules/a"),
        ] {
            symlink(modules.join(target), modules.join(link)).unwrap();
        }

        let expected = [
            "a/node_modules/b/one.js",
            "a/package.json",
            "b/two.js",
            "c/package.json",
            "own/dist/index.js",
            "own/package.json",
        ];
        let names: Vec<_> = collect(dir.path()).files.into_keys().collect();
        assert_eq!(names, expected.map(|name| format!("node_modules/{name}")));
    }

    #[test]
    fn leaves_out_native_code() {
        let dir = directory(&[
            ("package.json", r#"{"dependencies": {"addon": "", "plain": "", "split": ""}}"#),
            ("node_modules/addon/build/addon.node", ""),
            ("node_modules/plain/index.js", ""),
            ("node_modules/split/package.json", r#"{"optionalDependencies": {"split-linux": ""}}"#),
            ("node_modules/split-linux/package.json", r#"{"os": ["linux"], "cpu": ["x64"]}"#),
        ]);
        let dependencies = collect(dir.path());
        let native = dependencies.packages().filter(|package| package.is_native);
        assert_eq!(native.map(|package| package.name.as_str()).collect::<Vec<_>>(), ["addon", "split"]);
        assert_eq!(dependencies.files.len(), 2);
    }

    #[test]
    fn writes_the_layer_only_after_a_change() {
        let dir =
            directory(&[("package.json", r#"{"dependencies": {"a": ""}}"#), ("node_modules/a/a.js", "")]);
        let write = || collect(dir.path()).layer(dir.path()).unwrap().unwrap();
        std::fs::write(write(), "cached").unwrap();
        assert_eq!(std::fs::read(write()).unwrap(), b"cached");

        generate(dir.path(), "node_modules/a/a.js", "changed").unwrap();
        assert_ne!(std::fs::read(write()).unwrap(), b"cached");
    }
}
