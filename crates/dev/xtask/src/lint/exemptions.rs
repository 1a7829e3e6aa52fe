//! `lint-exemptions.txt`: for each check, the files that predate it and would fail.
//!
//! A line such as `[ruff]` names a check, and each following line is the path of a file. `#` starts a comment line.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use coracle_hint::WithHint as _;

use super::checkout::Checkout;
use super::checks;

const FILE: &str = "lint-exemptions.txt";

/// The exempt files by the name of the check.
pub struct Exemptions(BTreeMap<&'static str, BTreeSet<PathBuf>>);

impl Exemptions {
    pub fn read(checkout: &Checkout) -> Result<Self> {
        Self::parse(&checkout.read(Path::new(FILE))?, checkout)
    }

    /// Parses the list. An entry that exempts nothing is an error, because a new file could take its place.
    pub fn parse(text: &str, checkout: &Checkout) -> Result<Self> {
        let mut exemptions = BTreeMap::<_, BTreeSet<_>>::new();
        let mut stale = Vec::new();
        let mut section = None;
        for (line, number) in text.lines().zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if let Some(name) = line.strip_circumfix('[', ']') {
                section = Some(
                    checks::find(name).with_context(|| format!("{FILE}:{number}: unknown check {name}"))?,
                );
                continue;
            }

            let check = section.with_context(|| format!("{FILE}:{number}: expected the name of a check"))?;
            let file = Path::new(line);
            if !checkout.contains(file) {
                stale.push(format!("{FILE}:{number}: {line} does not exist"));
            } else if !(check.selects)(checkout, file) {
                stale.push(format!("{FILE}:{number}: {} does not apply to {line}", check.name));
            }
            exemptions.entry(check.name).or_default().insert(file.to_owned());
        }

        if !stale.is_empty() {
            return Err(anyhow!("these exemptions are stale:\n{}", stale.join("\n")))
                .hint("delete the line, or update it if the file has moved");
        }
        Ok(Self(exemptions))
    }

    pub fn contains(&self, check: &str, file: &Path) -> bool {
        self.0.get(check).is_some_and(|files| files.contains(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_entries_that_exempt_nothing() -> Result<()> {
        let (_directory, checkout) = Checkout::with_files(&[("a/old.py", "")])?;
        assert!(Exemptions::parse("# A comment.\n\n[ruff]\na/old.py\n", &checkout).is_ok());

        for (text, message) in [
            ("[ruff]\na/deleted.py", ":2: a/deleted.py does not exist"),
            ("[ruff]\na", ":2: a does not exist"),
            ("[ruff]\na/*.py", ":2: a/*.py does not exist"),
            ("[gofmt]\na/old.py", ":2: gofmt does not apply to a/old.py"),
            ("[typo]\na/old.py", ":1: unknown check typo"),
            ("a/old.py", ":1: expected the name of a check"),
        ] {
            let error = Exemptions::parse(text, &checkout).err().context(text)?;
            assert!(error.to_string().contains(message), "{error}");
        }
        Ok(())
    }
}
