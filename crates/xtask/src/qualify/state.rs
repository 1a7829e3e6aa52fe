//! The saved state of one qualification: a copy of the binary, and each step's result and logs.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use tempfile::NamedTempFile;

use super::plan::outcome::Record;
use super::plan::report::Candidate;
use super::plan::steps::Step;
use crate::conformance::stdout;

/// A directory that is named after the commit and the binary's hash.
pub struct State {
    pub candidate: Candidate,
    dir: PathBuf,
}

impl State {
    /// Opens or creates the state below `parent`. Steps run a copy of `binary`, which a build cannot replace.
    pub fn open(parent: &Path, commit: String, binary: &Path) -> Result<Self> {
        let content = fs::read(binary).with_context(|| format!("failed to read {}", binary.display()))?;
        let copy = stage(parent, &content)?;
        let printed = stdout(Command::new("sha256sum").stdin(File::open(&copy)?))?;
        let sha256 = printed.split_once(' ').context("invalid output of sha256sum")?.0.to_owned();
        let has_commit = String::from_utf8_lossy(&content).contains(&commit);
        let dir = parent.join(format!("{commit}-{sha256}"));
        let state = Self { candidate: Candidate { commit, sha256, has_commit }, dir };
        if !state.binary().exists() {
            fs::create_dir_all(state.dir.join("bin"))?;
            copy.as_file().set_permissions(Permissions::from_mode(0o755))?;
            copy.persist(state.binary())?;
        }
        Ok(state)
    }

    pub fn binary(&self) -> PathBuf {
        self.dir.join("bin/coracle")
    }

    /// The directory for an attempt's logs. Those of failed attempts are retained.
    pub fn attempt_dir(&self, step: &Step, record: &Record) -> PathBuf {
        self.dir.join(&step.name).join(format!("attempt-{}", record.earlier_failures + 1))
    }

    pub fn load(&self, step: &Step) -> Result<Record> {
        let path = self.result_path(step);
        let context = || format!("failed to read {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Record::default()),
            read => serde_json::from_slice(&read.with_context(context)?).with_context(context),
        }
    }

    /// Replaces a step's result atomically.
    pub fn save(&self, step: &Step, record: &Record) -> Result<()> {
        stage(&self.dir.join(&step.name), &serde_json::to_vec(record)?)?.persist(self.result_path(step))?;
        Ok(())
    }

    fn result_path(&self, step: &Step) -> PathBuf {
        self.dir.join(&step.name).join("result.json")
    }
}

/// Writes and syncs a temporary file in `dir`.
fn stage(dir: &Path, content: &[u8]) -> Result<NamedTempFile> {
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let file = NamedTempFile::new_in(dir)?;
    fs::write(&file, content)?;
    file.as_file().sync_all()?;
    Ok(file)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::qualify::plan::outcome::Status;
    use crate::qualify::plan::steps;

    #[test]
    fn results_belong_to_one_commit_and_binary() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let open = |commit: &str, content: &str| {
            let binary = dir.path().join("download");
            fs::write(&binary, content)?;
            State::open(dir.path(), commit.to_owned(), &binary)
        };
        let step = &steps::all(&[])[0];
        open("abc", "1 abc")?.save(step, &Record { status: Status::Passed, ..Record::default() })?;
        for (commit, content, expected) in [
            ("abc", "2 abc", (Status::NotRun, true)),
            ("def", "1 abc", (Status::NotRun, false)),
            ("abc", "1 abc", (Status::Passed, true)),
        ] {
            let state = open(commit, content)?;
            assert_eq!((state.load(step)?.status, state.candidate.has_commit), expected);
            assert_eq!(fs::read_to_string(state.binary())?, content);
        }
        Ok(())
    }
}
