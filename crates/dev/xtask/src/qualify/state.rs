//! The saved state of one qualification: copies of the binaries, each step's result and logs, and the report.

use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use coracle_hint::WithHint as _;
use tempfile::NamedTempFile;

use super::plan::outcome::Record;
use super::plan::previous::{self, Identity};
use super::plan::report::Candidate;
use super::plan::steps::Step;
use crate::conformance::stdout;

/// A directory that is named after the binary's commit and hash.
pub struct State {
    pub candidate: Candidate,
    dir: PathBuf,
}

/// A copy of the binary from which the rolling upgrade starts.
pub struct PreviousBinary {
    pub identity: Identity,
    pub path: PathBuf,
}

impl State {
    /// Opens or creates the state below `parent`. Steps run a copy of `binary`, which a build cannot replace.
    /// `history` lists the commits that the binary may have been built from, one per line.
    pub fn open(parent: &Path, history: &str, binary: &Path) -> Result<Self> {
        let content = fs::read(binary).with_context(|| format!("failed to read {}", binary.display()))?;
        let commit = embedded_commit(&content, history)
            .context("the binary was not built from the checked-out commit or one of its ancestors")
            .hint("build it with `cargo xtask dist` in a checkout without uncommitted changes")?;
        let copy = stage(parent, &content)?;
        let sha256 = sha256_of(copy.path())?;
        let dir = parent.join(format!("{commit}-{sha256}"));
        let state = Self { candidate: Candidate { commit, sha256 }, dir };
        install(copy, &state.binary())?;
        Ok(state)
    }

    pub fn binary(&self) -> PathBuf {
        self.dir.join("bin/coracle")
    }

    /// Copies the binary from which the rolling upgrade starts, unless it is not an older version.
    pub fn add_previous_binary(&self, binary: &Path) -> Result<PreviousBinary> {
        let content = fs::read(binary).with_context(|| format!("failed to read {}", binary.display()))?;
        let copy = stage(&self.dir, &content)?;
        let sha256 = sha256_of(copy.path())?;
        let path = self.dir.join(format!("bin/previous-{sha256}/coracle"));
        install(copy, &path)?;

        let identity = Identity { version: version_of(&path)?, sha256 };
        let candidate =
            Identity { version: version_of(&self.binary())?, sha256: self.candidate.sha256.clone() };
        previous::check(&identity, &candidate)?;
        Ok(PreviousBinary { identity, path })
    }

    pub fn report(&self) -> PathBuf {
        self.dir.join("qualification.md")
    }

    /// The directory for the files of the arm64 virtual machine.
    pub fn arm64_dir(&self) -> PathBuf {
        self.dir.join("bin/arm64")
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

/// Returns the first hash in `history` that occurs in `binary`.
pub fn embedded_commit(binary: &[u8], history: &str) -> Option<String> {
    let length = history.lines().next()?.len();
    let hex_strings = binary.split(|byte| !byte.is_ascii_hexdigit()).filter(|digits| digits.len() >= length);
    let hashes: HashSet<&[u8]> = hex_strings.flat_map(|digits| digits.windows(length)).collect();
    history.lines().find(|commit| hashes.contains(commit.as_bytes())).map(str::to_owned)
}

fn sha256_of(path: &Path) -> Result<String> {
    let printed = stdout(Command::new("sha256sum").stdin(File::open(path)?))?;
    Ok(printed.split_once(' ').context("invalid output of sha256sum")?.0.to_owned())
}

fn version_of(binary: &Path) -> Result<String> {
    let printed = stdout(Command::new(binary).arg("--version"))?;
    let version = printed.trim().strip_prefix("coracle ");
    let version = version.with_context(|| format!("invalid version {printed:?}: expected coracle X.Y.Z"))?;
    Ok(version.to_owned())
}

/// Moves a staged binary to `path`, unless it is already there.
fn install(copy: NamedTempFile, path: &Path) -> Result<()> {
    if !path.exists() {
        fs::create_dir_all(path.parent().context("invalid path of a binary")?)?;
        copy.as_file().set_permissions(Permissions::from_mode(0o755))?;
        copy.persist(path)?;
    }
    Ok(())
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
    fn results_belong_to_one_binary_from_the_history() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let open = |history: &str, content: &str| {
            let binary = dir.path().join("download");
            fs::write(&binary, content)?;
            State::open(dir.path(), history, &binary)
        };
        let step = &steps::all(&[])[0];
        open("abc", "1 abc")?.save(step, &Record { status: Status::Passed, ..Record::default() })?;
        assert!(open("def", "1 abc").is_err());
        for (history, content, expected) in [
            ("abc", "2abcd", Status::NotRun),
            ("abc", "1 abc", Status::Passed),
            ("def\nabc", "1 abc", Status::Passed),
        ] {
            let state = open(history, content)?;
            assert_eq!((state.load(step)?.status, state.candidate.commit.as_str()), (expected, "abc"));
            assert_eq!(fs::read_to_string(state.binary())?, content);
        }
        Ok(())
    }
}
