//! Installs a project's dependencies and runs its scripts, with the package manager that it uses.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use coracle_images::Selector;

use super::NODE_HINT;
use super::manifest::{self, Manifest};
use crate::tool::{Tool, read_optional};
use crate::{files, report};

const LOCK_FILES: [(&str, Kind); 4] = [
    ("pnpm-lock.yaml", Kind::Pnpm),
    ("yarn.lock", Kind::YarnClassic),
    ("package-lock.json", Kind::Npm),
    ("npm-shrinkwrap.json", Kind::Npm),
];
/// Variables of the application that would break the tools on the developer's machine.
const CONTAINER_VARIABLES: [&str; 5] = ["HOME", "NODE_OPTIONS", "NODE_PATH", "PATH", "TMPDIR"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Npm,
    Pnpm,
    YarnClassic,
    YarnBerry,
}

pub(super) struct PackageManager {
    kind: Kind,
    /// The package that npx runs it from, unless it comes from `PATH`.
    package: Option<String>,
    lock_file: Option<&'static str>,
    /// The directory with the lock file: the project's, or that of its workspace.
    root: PathBuf,
    /// The directory in which the project is built.
    pub(super) dir: PathBuf,
    /// For scripts and the installation.
    pub(super) variables: BTreeMap<String, String>,
}

impl PackageManager {
    pub(super) fn of_project(dir: &Path, variables: &BTreeMap<String, String>) -> Result<Self> {
        let root = workspace_root(dir);
        let manifest = Manifest::read(root)?;
        let selected = manifest.text("packageManager").map(parse_field).transpose()?.flatten();
        let is_selected =
            |kind: Kind| selected.as_ref().is_none_or(|(own, _)| own.program() == kind.program());
        let lock =
            LOCK_FILES.into_iter().find(|(name, kind)| is_selected(*kind) && root.join(name).is_file());

        let (kind, package) = match (selected, lock) {
            (Some((kind, version)), _) => (kind, kind.package(&version)),
            (None, Some((name, kind))) => {
                let (kind, version) = writer_of(kind, &read_optional(&root.join(name))?.unwrap_or_default());
                // The `yarn` on PATH is usually version 1, which cannot read the lock file of a later one.
                let is_installed = kind != Kind::YarnBerry && is_on_path(kind.program());
                (kind, if is_installed { None } else { kind.package(version) })
            }
            (None, None) => (Kind::Npm, None),
        };
        if lock.is_none() && ["bun.lock", "bun.lockb"].iter().any(|name| root.join(name).is_file()) {
            report::warning("installing with npm, which ignores the versions in Bun's lock file");
        }

        let mut variables = variables.clone();
        variables.retain(|name, _| !CONTAINER_VARIABLES.contains(&name.as_str()));
        let lock_file = lock.map(|(name, _)| name);
        Ok(Self { kind, package, lock_file, root: root.to_owned(), dir: dir.to_owned(), variables })
    }

    /// Whether `pre` and `post` scripts run with a script.
    pub(super) fn runs_hooks(&self) -> bool {
        self.kind != Kind::YarnBerry
    }

    /// Installs all dependencies, unless they are current. This can change [`Self::dir`].
    pub(super) async fn install(&mut self, work: &Path) -> Result<()> {
        if self.uses_plug_and_play()? {
            self.move_to_copy(&work.join("source")).context("failed to copy the project")?;
        }
        if self.is_current()? {
            return Ok(());
        }

        let (flags, lock_flag): (&[&str], _) = match self.kind {
            // Unlike `npm ci`, this does not delete node_modules first.
            Kind::Npm => (&["--include=dev", "--no-audit", "--no-fund"], "--no-save"),
            Kind::Pnpm => (&["--prod=false"], "--frozen-lockfile"),
            Kind::YarnClassic => (&["--production=false", "--non-interactive"], "--frozen-lockfile"),
            Kind::YarnBerry => (&[], "--immutable"),
        };
        report::note(format_args!("Installing the dependencies with {}", self.kind.program()));
        let install = self.tool(&self.root).args(["install"]).args(flags);
        let result = install.args(self.lock_file.map(|_| lock_flag)).run().await;
        result.context("failed to install the dependencies")
    }

    pub(super) async fn run_script(&self, name: &str) -> Result<()> {
        report::note(format_args!("Running the {name} script"));
        let result = self.tool(&self.dir).args(["run", name]).run().await;
        result.with_context(|| format!("failed to run the {name} script"))
    }

    /// Runs a shell command in a subdirectory, with the programs of the dependencies on `PATH`.
    pub(super) async fn run_command(&self, subdirectory: &str, command: &str) -> Result<()> {
        report::note(format_args!("Running {command}"));
        let dir = self.dir.join(subdirectory);
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let programs = dir.ancestors().map(|dir| dir.join("node_modules/.bin"));
        let path = std::env::join_paths(programs.chain(std::env::split_paths(&inherited)))?;

        let mut shell = Tool::new("sh", &dir, "install a POSIX shell").args(["-c", command]);
        shell.command.envs(&self.variables).env("PATH", path);
        shell.run().await.with_context(|| format!("failed to run {command}"))
    }

    fn tool(&self, dir: &Path) -> Tool {
        let program = self.kind.program();
        let mut tool = match &self.package {
            Some(package) => {
                Tool::new("npx", dir, NODE_HINT).args(["--yes", "--package", package, "--", program])
            }
            None => Tool::new(program, dir, NODE_HINT),
        };
        tool.command.envs(&self.variables);
        tool
    }

    fn is_current(&self) -> Result<bool> {
        let record = match self.kind {
            Kind::Npm => ".package-lock.json",
            Kind::Pnpm => ".modules.yaml",
            Kind::YarnClassic => ".yarn-integrity",
            Kind::YarnBerry => ".yarn-state.yml",
        };
        let modified = |path: PathBuf| path.metadata().and_then(|file| file.modified()).ok();
        let installed_at = modified(self.root.join("node_modules").join(record));
        let mut inputs = vec![self.dir.join(manifest::FILE_NAME)];
        inputs.extend(self.lock_file.map(|name| self.root.join(name)));
        if installed_at.is_some() && inputs.into_iter().any(|input| modified(input) > installed_at) {
            return Ok(false);
        }

        // These install packages that the manifest does not list.
        let manifest = Manifest::read(&self.dir)?;
        let has_others = is_workspace(&self.dir) || manifest.script("postinstall").is_some();
        if has_others && installed_at.is_none() {
            return Ok(false);
        }
        Ok(manifest.all_dependencies().all(|name| manifest::installed(&self.dir, name).is_some()))
    }

    fn uses_plug_and_play(&self) -> Result<bool> {
        if self.kind != Kind::YarnBerry {
            return Ok(false);
        }
        let text = read_optional(&self.root.join(".yarnrc.yml"))?.unwrap_or_default();
        let settings = coracle_json::yaml::parse(&text).context("failed to parse .yarnrc.yml")?;
        Ok(matches!(settings["nodeLinker"].as_str(), None | Some("pnp")))
    }

    /// The image needs a `node_modules` directory, and creating one in place would delete the user's installation.
    fn move_to_copy(&mut self, copy: &Path) -> Result<()> {
        files::remove_dir(copy)?;
        let selector = Selector::new(&self.root, &[])?;
        let mut sources = selector.unignored(&self.root, &[])?;

        // Hidden files configure the tools.
        let mut hidden = [".yarn/patches", ".yarn/plugins", ".yarn/releases"].map(str::to_owned).to_vec();
        hidden.retain(|name| self.root.join(name).is_dir());
        for dir in [&self.root, &self.dir] {
            for entry in fs::read_dir(dir)? {
                let path = entry?.path();
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                if name.starts_with('.') && !name.starts_with(".pnp.") && path.is_file() {
                    hidden.push(path.strip_prefix(&self.root)?.to_string_lossy().into_owned());
                }
            }
        }
        sources.extend(selector.named(&hidden)?);
        files::copy(&sources, copy, |_| true)?;

        self.dir = copy.join(self.dir.strip_prefix(&self.root)?).components().collect();
        self.root = copy.to_owned();
        self.variables.insert("YARN_NODE_LINKER".to_owned(), "node-modules".to_owned());
        Ok(())
    }
}

impl Kind {
    fn program(self) -> &'static str {
        match self {
            Self::Npm => "npm",
            Self::Pnpm => "pnpm",
            Self::YarnClassic | Self::YarnBerry => "yarn",
        }
    }

    /// npm comes with Node.js, and reads the lock files of all its versions.
    fn package(self, version: &str) -> Option<String> {
        match self {
            Self::Npm => None,
            Self::Pnpm | Self::YarnClassic => Some(format!("{}@{version}", self.program())),
            Self::YarnBerry => Some(format!("@yarnpkg/cli-dist@{version}")),
        }
    }
}

/// Returns the enclosing workspace of a project without a lock file, or else `dir`.
fn workspace_root(dir: &Path) -> &Path {
    let has_lock_file = |dir: &Path| LOCK_FILES.iter().any(|(name, _)| dir.join(name).is_file());
    let nearest = dir.ancestors().find(|dir| has_lock_file(dir) || is_workspace(dir));
    nearest.filter(|dir| is_workspace(dir)).unwrap_or(dir)
}

fn is_workspace(dir: &Path) -> bool {
    dir.join("pnpm-workspace.yaml").is_file()
        || Manifest::read(dir).is_ok_and(|manifest| manifest.has("workspaces"))
}

/// Parses the `packageManager` field. Returns `None` for another package manager, such as Bun.
fn parse_field(field: &str) -> Result<Option<(Kind, String)>> {
    let (name, rest) = field.split_once('@').unwrap_or((field, ""));
    let version = rest.split('+').next().unwrap_or_default();
    let kind = match name {
        "npm" => Kind::Npm,
        "pnpm" => Kind::Pnpm,
        "yarn" if version.starts_with("1.") => Kind::YarnClassic,
        "yarn" => Kind::YarnBerry,
        _ => return Ok(None),
    };
    ensure!(
        version.starts_with(|first: char| first.is_ascii_digit()),
        "invalid packageManager {field:?} in package.json: expected a version, as in pnpm@10.0.0"
    );
    Ok(Some((kind, version.to_owned())))
}

/// The package manager and major version that can read a lock file.
fn writer_of(kind: Kind, lock: &str) -> (Kind, &'static str) {
    let value = |key: &str| {
        let line = lock.lines().find_map(|line| line.strip_prefix(key));
        line.map(|value| value.trim().trim_matches(['\'', '"']))
    };
    match kind {
        Kind::Pnpm => match value("lockfileVersion:").and_then(|version| version.split('.').next()) {
            Some("5") => (kind, "7"),
            Some("6") => (kind, "8"),
            _ => (kind, "10"),
        },
        Kind::YarnClassic if value("__metadata:").is_some() => match value("  version:") {
            Some("4" | "5" | "6") => (Kind::YarnBerry, "3"),
            _ => (Kind::YarnBerry, "4"),
        },
        _ => (kind, "1"),
    }
}

/// Corepack's stand-ins do not count, because they install a version that does not depend on the lock file.
fn is_on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).find_map(|dir| dir.join(program).canonicalize().ok());
    found.is_some_and(|file| !file.iter().any(|part| part == "corepack"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::javascript::tests::directory;

    #[test]
    fn field_and_lock_file_select_the_package_manager() {
        let berry = "__metadata:\n  version: 8\n";
        for (manifest, lock, kind, package) in [
            ("{}", ("package-lock.json", ""), Kind::Npm, None),
            (r#"{"packageManager": "npm@9.0.0"}"#, ("yarn.lock", ""), Kind::Npm, None),
            (r#"{"packageManager": "pnpm@9.1.0+sha512.a"}"#, ("a", ""), Kind::Pnpm, Some("pnpm@9.1.0")),
            (r#"{"packageManager": "yarn@1.22.0"}"#, ("a", ""), Kind::YarnClassic, Some("yarn@1.22.0")),
            ("{}", ("yarn.lock", berry), Kind::YarnBerry, Some("@yarnpkg/cli-dist@4")),
        ] {
            let dir = directory(&[("package.json", manifest), lock]);
            let manager = PackageManager::of_project(dir.path(), &BTreeMap::new()).unwrap();
            assert_eq!((manager.kind, manager.package.as_deref()), (kind, package), "{manifest}");
        }
        assert_eq!(writer_of(Kind::Pnpm, "lockfileVersion: '6.0'"), (Kind::Pnpm, "8"));
        assert!(parse_field("pnpm@https://example.com/a.tgz").is_err());
    }

    #[test]
    fn only_a_workspace_shares_its_lock_file() {
        for (manifest, root) in [(r#"{"workspaces": ["web"]}"#, ""), ("{}", "web")] {
            let dir = directory(&[("package.json", manifest), ("yarn.lock", ""), ("web/package.json", "{}")]);
            assert_eq!(workspace_root(&dir.path().join("web")), dir.path().join(root));
        }
    }
}
