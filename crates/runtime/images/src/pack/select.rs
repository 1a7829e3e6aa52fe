//! Selects the files on a developer's disk that are safe to publish.
//!
//! Hidden files and installed dependencies are left out, unless they are named themselves. A symbolic link only gives
//! another name to files that are selected anyway, so it cannot expose anything else.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use parking_lot::Mutex;

use super::PackError;
use super::bundle::{ENTRIES_MAX, invalid_path, is_hidden, normalize};
use crate::DiskError;

/// Host paths, by relative path in the application.
type Files = BTreeMap<String, PathBuf>;

/// Finds the files of a project.
#[derive(Debug)]
pub struct Selector {
    base: PathBuf,
    excluded: Gitignore,
    skipped_links: Mutex<BTreeSet<PathBuf>>,
}

impl Selector {
    /// `exclude` has patterns in `.gitignore` syntax. They and named paths are relative to `base`.
    ///
    /// # Errors
    /// If `base` does not exist, or a pattern is invalid.
    pub fn new(base: &Path, exclude: &[String]) -> Result<Self, PackError> {
        let base = canonical(&Path::new(".").join(base))?;
        Ok(Self { excluded: matcher(&base, exclude)?, base, skipped_links: Mutex::default() })
    }

    /// The canonical path of the base directory.
    #[must_use]
    pub fn base(&self) -> &Path {
        &self.base
    }

    /// Returns the files below `dir` that neither Git's rules nor the patterns in `omitted` match, and `.well-known`.
    /// A Git repository is not required.
    ///
    /// # Errors
    /// If a directory cannot be read, or has too many files.
    pub fn unignored(&self, dir: &Path, omitted: &[&str]) -> Result<Files, PackError> {
        let dir = canonical(dir)?;
        let omitted = matcher(&dir, omitted)?;
        let mut files = self.walk(&dir, git_walker(&dir), omitted.clone())?;
        apply_skipped_gitignores(&dir, &mut files)?;
        let well_known = dir.join(".well-known");
        if well_known.is_dir()
            && !well_known.is_symlink()
            && !self.excluded.matched(&well_known, true).is_ignore()
        {
            let found = self.walk(&well_known, plain_walker(&well_known), omitted)?;
            files.extend(found.into_iter().map(|(name, path)| (format!(".well-known/{name}"), path)));
        }
        Ok(files)
    }

    /// Returns the named files, and those in the named directories, regardless of Git's rules.
    ///
    /// # Errors
    /// If a path cannot be read, or is outside the base directory.
    pub fn named(&self, paths: &[String]) -> Result<Files, PackError> {
        let mut files = Files::new();
        for named in paths {
            let path = self.base.join(named);
            let is_inside = canonical(&path)?.starts_with(&self.base);
            let relative = path.strip_prefix(&self.base).ok().filter(|_| is_inside);
            let relative =
                relative.ok_or_else(|| invalid_path(named, "expected a path inside the project"))?;
            for (name, file) in self.all(&path)? {
                files.insert(normalize(&format!("{}/{name}", relative.display())), file);
            }
        }
        Ok(files)
    }

    /// Whether the patterns to exclude match an absolute path, or one of its directories.
    #[must_use]
    pub fn excludes(&self, path: &Path) -> bool {
        path.starts_with(&self.base)
            && self.excluded.matched_path_or_any_parents(path, path.is_dir()).is_ignore()
    }

    /// What to tell the user about the files that were left out so far.
    #[must_use]
    pub fn into_warnings(self) -> Vec<String> {
        let describe =
            |link: PathBuf| format!("skipping symbolic link {}: its target is not packaged", link.display());
        self.skipped_links.into_inner().into_iter().map(describe).collect()
    }

    /// Returns the files below `path` regardless of Git's rules, or the file itself with an empty name.
    ///
    /// # Errors
    /// If `path` cannot be read, or has too many files.
    pub fn all(&self, path: &Path) -> Result<Files, PackError> {
        let path = canonical(path)?;
        // Naming the whole project does not say that its ignored files are safe.
        if path == self.base {
            return self.unignored(&path, &[]);
        }
        self.walk(&path, plain_walker(&path), Gitignore::empty())
    }

    fn walk(&self, root: &Path, mut walker: WalkBuilder, omitted: Gitignore) -> Result<Files, PackError> {
        let rules = [self.excluded.clone(), omitted];
        walker.filter_entry(move |entry| {
            let is_dir = entry.file_type().is_some_and(|kind| kind.is_dir());
            let is_left_out = is_hidden(&entry.file_name().to_string_lossy())
                || ((is_dir || entry.path_is_symlink()) && is_generated(entry.path(), entry.depth()))
                || rules.iter().any(|rules| rules.matched(entry.path(), is_dir).is_ignore());
            entry.depth() == 0 || !is_left_out
        });
        let mut files = Files::new();
        let mut links = Vec::new();
        for entry in walker.build() {
            let entry = match entry {
                Ok(entry) => entry,
                // Git also skips invalid patterns.
                Err(error) if !error.is_io() => continue,
                Err(error) => return Err(DiskError::new("list", root)(std::io::Error::other(error)).into()),
            };
            let name = entry.path().strip_prefix(root).ok().and_then(Path::to_str).map(str::to_owned);
            let name = name.ok_or_else(|| invalid_path(&entry.path().to_string_lossy(), "expected UTF-8"))?;
            if entry.path_is_symlink() {
                links.push((name, entry.into_path()));
            } else if entry.file_type().is_some_and(|kind| kind.is_file()) {
                files.insert(name, entry.into_path());
            }
            check_count(files.len() + links.len())?;
        }
        files.extend(resolve_links(links, &files, &mut self.skipped_links.lock())?);
        Ok(files)
    }
}

fn resolve_links(
    links: Vec<(String, PathBuf)>,
    files: &Files,
    skipped: &mut BTreeSet<PathBuf>,
) -> Result<Files, PackError> {
    let mut linked = Files::new();
    for (name, link) in links {
        let target = link.canonicalize().ok();
        let count = linked.len();
        // A link to a directory that contains it would repeat all files.
        let target = target.filter(|target| !link.starts_with(target));
        linked.extend(files.values().filter_map(|path| {
            let rest = path.strip_prefix(target.as_ref()?).ok()?;
            Some((normalize(&format!("{name}/{}", rest.display())), path.clone()))
        }));
        if linked.len() == count {
            skipped.insert(link);
        }
        check_count(linked.len())?;
    }
    Ok(linked)
}

/// The walker silently skips a `.gitignore` that is not UTF-8, which would publish the files that it names.
fn apply_skipped_gitignores(root: &Path, files: &mut Files) -> Result<(), PackError> {
    let parents = files.values().flat_map(|path| path.ancestors().skip(1));
    let dirs: BTreeSet<PathBuf> = parents.filter(|dir| dir.starts_with(root)).map(Path::to_owned).collect();
    for dir in dirs {
        let path = dir.join(".gitignore");
        if !std::fs::read_to_string(&path).is_err_and(|error| error.kind() == ErrorKind::InvalidData) {
            continue;
        }
        let text = coracle_util::text::read(&path).map_err(DiskError::new("read", &path))?;
        let rules = matcher(&dir, &text.lines().collect::<Vec<_>>())?;
        files.retain(|_, file| {
            !file.starts_with(&dir) || !rules.matched_path_or_any_parents(file.as_path(), false).is_ignore()
        });
    }
    Ok(())
}

/// Returns a walker that applies Git's rules, except for a set of rules that ignores all of `dir`. Such a directory
/// is build output, which the user has named.
fn git_walker(dir: &Path) -> WalkBuilder {
    let repository = dir.ancestors().find(|ancestor| ancestor.join(".git").exists());
    let walker = |root: &Path, inherits: bool| {
        let mut walker = plain_walker(root);
        walker.git_ignore(true).parents(inherits).git_exclude(inherits).git_global(inherits);
        walker.require_git(inherits && repository.is_some());
        walker
    };
    let enters_dir = |mut walker: WalkBuilder| {
        let target = dir.to_owned();
        walker.filter_entry(move |entry| {
            target.starts_with(entry.path()) || entry.path().parent() == Some(target.as_path())
        });
        walker.build().flatten().any(|entry| {
            entry.path().parent() == Some(dir) && !is_hidden(&entry.file_name().to_string_lossy())
        })
    };
    let top =
        repository.or_else(|| dir.ancestors().filter(|ancestor| ancestor.join(".gitignore").exists()).last());
    if enters_dir(walker(top.unwrap_or(dir), true)) {
        walker(dir, true)
    } else if enters_dir(walker(dir, false)) {
        walker(dir, false)
    } else {
        plain_walker(dir)
    }
}

fn plain_walker(root: &Path) -> WalkBuilder {
    let mut walker = WalkBuilder::new(root);
    walker.standard_filters(false);
    walker
}

/// Whether a directory has installed dependencies or a compiler's output.
fn is_generated(path: &Path, depth: usize) -> bool {
    match path.file_name().and_then(|name| name.to_str()) {
        Some("__pycache__") => true,
        // Some bundlers write assets to `assets/node_modules`.
        Some("node_modules") => depth == 1 || path.with_file_name("package.json").exists(),
        Some("target") if path.with_file_name("Cargo.toml").exists() => true,
        _ => ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"].iter().any(|marker| path.join(marker).exists()),
    }
}

fn matcher(dir: &Path, patterns: &[impl AsRef<str>]) -> Result<Gitignore, PackError> {
    let mut builder = GitignoreBuilder::new(dir);
    for pattern in patterns {
        let pattern: &str = pattern.as_ref();
        // To Git, `./a` matches nothing.
        let line = if pattern.starts_with("./") { pattern.replacen('.', "", 1) } else { pattern.to_owned() };
        builder.add_line(None, &line).map_err(|error| PackError::pattern(pattern, error))?;
    }
    builder.build().map_err(|error| PackError::pattern("exclude", error))
}

fn canonical(path: &Path) -> Result<PathBuf, DiskError> {
    path.canonicalize().map_err(DiskError::new("read", path))
}

fn check_count(count: usize) -> Result<(), PackError> {
    if count > ENTRIES_MAX { Err(PackError::TooMany(ENTRIES_MAX)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_a_gitignore_in_utf16() {
        let dir = tempfile::tempdir().unwrap();
        let rules: Vec<u8> = "\u{feff}notes.txt\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for name in [".gitignore", "index.html", "notes.txt"] {
            std::fs::write(dir.path().join(name), &rules).unwrap();
        }
        let files = Selector::new(dir.path(), &[]).unwrap().unignored(dir.path(), &[]).unwrap();
        assert_eq!(files.into_keys().collect::<Vec<_>>(), ["index.html"]);
    }

    // Threat model: Packaged secrets
    #[test]
    fn leaves_out_hidden_ignored_and_outside_files() {
        for marker in [".git/HEAD", ".not-a-repository"] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            let all = "a.txt a.key big.psd .env .well-known/a.key dist/a.key dist/b dist/.env node_modules/a \
                       env/pyvenv.cfg public/a.key public/a.css";
            for name in all.split(' ').chain([marker]) {
                std::fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
                std::fs::write(dir.join(name), "").unwrap();
            }
            std::fs::write(dir.join(".gitignore"), "/dist\n*.key\n").unwrap();
            for (link, target) in
                [("alias", "public"), ("leak", ".env"), ("key", "a.key"), ("etc", "/etc"), ("up", "..")]
            {
                std::os::unix::fs::symlink(target, dir.join(link)).unwrap();
            }
            let selector = Selector::new(dir, &["./*.psd".to_owned()]).unwrap();
            for (found, expected) in [
                (selector.unignored(dir, &[]), ".well-known/a.key a.txt alias/a.css public/a.css"),
                (selector.unignored(dir, &["*", "!*/", "!*.css"]), "public/a.css"),
                (selector.unignored(&dir.join("dist"), &[]), "a.key b"),
                (selector.unignored(&dir.join("public"), &[]), "a.css"),
                (selector.named(&["./dist/".to_owned(), ".env".to_owned()]), ".env dist/a.key dist/b"),
            ] {
                assert_eq!(found.unwrap().into_keys().collect::<Vec<_>>().join(" "), expected);
            }
            for path in ["etc", "..", "missing"] {
                assert!(selector.named(&[path.to_owned()]).is_err(), "{path}");
            }
            assert!(
                selector
                    .into_warnings()
                    .iter()
                    .any(|warning| warning.contains("leak: its target is not packaged"))
            );
        }
    }
}
