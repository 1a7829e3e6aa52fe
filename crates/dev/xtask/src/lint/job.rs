//! What a check receives, and the steps that checks share: finding tools, running them, and skipping recorded code.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use sha2::{Digest as _, Sha256};

use super::checkout::Checkout;
use super::record::{Record, Units};

/// One run of a check.
pub struct Job<'a> {
    pub check: &'static str,
    pub checkout: &'a Checkout,
    pub record: &'a Record,
    /// The files that must pass.
    pub files: Vec<&'a Path>,
    /// The other files that match the check's pattern.
    pub exempt: Vec<&'a Path>,
}

/// Code that a slow check analyzes as a whole: a Cargo workspace, a Go module, or a Go file outside any module.
pub struct Unit<'a> {
    pub path: PathBuf,
    /// The files in it that must pass.
    pub files: Vec<&'a Path>,
}

/// The error that turns a check into a skip.
#[derive(Debug)]
pub struct MissingTool {
    pub name: &'static str,
    pub hint: &'static str,
}

impl<'a> Job<'a> {
    /// Returns a command that runs in the root of the checkout.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.checkout.root);
        command
    }

    /// Returns a command for a program on `PATH`, or [`MissingTool`].
    pub fn tool(&self, name: &'static str, hint: &'static str) -> Result<Command> {
        ensure!(crate::installed(name), MissingTool { name, hint });
        Ok(self.command(name))
    }

    /// Groups the files that must pass.
    pub fn group_by<K: Ord>(&self, key: impl Fn(&'a Path) -> K) -> BTreeMap<K, Vec<&'a Path>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for file in &self.files {
            groups.entry(key(file)).or_default().push(*file);
        }
        groups
    }

    /// Runs `check` on each unit that is not recorded, and records those that pass. `settings` names the files that
    /// also affect the result, such as manifests. They count anywhere between a checked file and the unit.
    pub fn check_units(
        &self,
        units: &[Unit],
        settings: &[&str],
        check: impl Fn(&Unit) -> Result<()>,
    ) -> Result<()> {
        let mut passed = Units::new();
        let mut findings = Vec::new();
        let mut missing_tool = None;
        for unit in units {
            let digest = self.digest(unit, settings)?;
            let result = if self.record.contains(self.check, &digest) {
                Ok(())
            } else {
                println!("{}: checking {}", self.check, unit.path.display());
                check(unit)
            };

            match result {
                Ok(()) => _ = passed.insert(digest, unit.path.display().to_string()),
                Err(error) if error.is::<MissingTool>() => missing_tool = Some(error),
                Err(error) => findings.push(format!("in {}:\n{error:#}", unit.path.display())),
            }
        }

        self.record.set(self.check, passed);
        reject(&findings)?;
        missing_tool.map_or(Ok(()), Err)
    }

    /// Hashes paths relative to the unit, so that it can move.
    fn digest(&self, unit: &Unit, settings: &[&str]) -> Result<String> {
        let mut inputs = BTreeMap::new();
        for file in &unit.files {
            inputs.insert(file.to_path_buf(), "checked");
            for directory in file.ancestors().filter(|directory| directory.starts_with(&unit.path)) {
                inputs.extend(settings.iter().map(|name| (directory.join(name), "setting")));
            }
        }
        // An exempt file can add a module, or change the types that the others use.
        let exempt = self.exempt.iter().filter(|file| file.starts_with(&unit.path));
        inputs.extend(exempt.map(|file| (file.to_path_buf(), "exempt")));

        let mut digest = Sha256::new();
        for (file, role) in inputs.iter().filter(|(file, _)| self.checkout.contains(file)) {
            let content = hex::encode(Sha256::digest(self.checkout.read(file)?));
            digest.update(format!("{content} {role} {}\n", file.strip_prefix(&unit.path)?.display()));
        }
        Ok(hex::encode(digest.finalize()))
    }
}

impl fmt::Display for MissingTool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is missing", self.name)
    }
}

impl std::error::Error for MissingTool {}

/// Runs a tool. If it fails, its output becomes the error.
pub fn run(command: &mut Command) -> Result<()> {
    let (succeeded, output) = capture(command)?;
    ensure!(succeeded, "{}", output.trim_end());
    Ok(())
}

/// Runs a tool, and returns whether it succeeded and all that it printed.
pub fn capture(command: &mut Command) -> Result<(bool, String)> {
    let output =
        command.output().with_context(|| format!("failed to run {}", command.get_program().display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.success(), text))
}

pub fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

/// Returns the findings as an error, if there are any.
pub fn reject(findings: &[String]) -> Result<()> {
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use anyhow::bail;

    use super::*;

    const MODULE: [(&str, &str); 3] = [("a/go.mod", "module"), ("a/new.go", "new"), ("a/old.go", "exempt")];

    /// Checks the Go module at the start of `files` with the record in `store`. Returns whether the check ran.
    fn check_module(store: &Path, files: &[(&str, &str)], result: fn() -> Result<()>) -> Result<bool> {
        let (_directory, checkout) = Checkout::with_files(files)?;
        let sources = files.iter().filter(|(name, _)| name.ends_with(".go"));
        let (exempt, checked): (Vec<_>, Vec<_>) = sources.partition(|(_, text)| text.starts_with("exempt"));
        let record = Record::read(store)?;
        let job = Job {
            check: "go-vet",
            checkout: &checkout,
            record: &record,
            files: checked.into_iter().map(|&(name, _)| Path::new(name)).collect(),
            exempt: exempt.into_iter().map(|&(name, _)| Path::new(name)).collect(),
        };
        let unit = Unit { path: Path::new(files[0].0).with_file_name(""), files: job.files.clone() };

        let has_run = Cell::new(false);
        let outcome = job.check_units(&[unit], &["go.mod"], |_| {
            has_run.set(true);
            result()
        });
        assert_eq!(outcome.is_ok(), !has_run.get() || result().is_ok());
        record.write(store)?;
        Ok(has_run.get())
    }

    #[test]
    fn skips_a_unit_only_while_its_code_is_unchanged() -> Result<()> {
        let [manifest, new, old] = MODULE;
        for (files, runs) in [
            (&MODULE[..], false),
            (&[("b/go.mod", "module"), ("b/new.go", "new"), ("b/old.go", "exempt")], false),
            (&[manifest, new, old, ("a/README.md", "")], false),
            (&[manifest, new, old, ("a/package/added.go", "")], true),
            (&[manifest, ("a/new.go", "edited"), old], true),
            (&[manifest, new, ("a/old.go", "exempt and edited")], true),
            (&[("a/go.mod", "edited"), new, old], true),
        ] {
            let store = tempfile::tempdir()?;
            assert!(check_module(store.path(), &MODULE, || Ok(()))?);
            assert_eq!(check_module(store.path(), files, || Ok(()))?, runs, "{files:?}");
        }
        Ok(())
    }

    #[test]
    fn does_not_record_a_unit_that_failed_or_was_skipped() -> Result<()> {
        let store = tempfile::tempdir()?;
        assert!(check_module(store.path(), &MODULE, || bail!("a finding"))?);
        assert!(check_module(store.path(), &MODULE, || bail!(MissingTool { name: "Go", hint: "" }))?);
        assert!(check_module(store.path(), &MODULE, || Ok(()))?);
        Ok(())
    }
}
