//! Detects changes to a project's source files by polling, which also works on network and container file systems.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::time::Duration;

use walkdir::{DirEntry, WalkDir};

/// The files must be unchanged for one period, so that saving several of them causes one build.
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// The period if no directory is watched, which makes polling cheap.
const FILE_POLL_PERIOD: Duration = Duration::from_millis(50);
/// What builds write. Watching these would start another build.
const GENERATED: [&str; 5] = ["Cargo.lock", "__pycache__", "app.wasm", "node_modules", "package-lock.json"];

/// The last seen state of files and directory trees.
pub struct Sources {
    roots: Vec<PathBuf>,
    fingerprint: u64,
}

impl Sources {
    /// Records the current state of `roots`.
    pub fn read(roots: &[PathBuf]) -> Self {
        Self { roots: roots.to_vec(), fingerprint: fingerprint(roots) }
    }

    /// Waits until the files differ from the last seen state.
    pub async fn changed(&mut self) {
        let mut previous = self.fingerprint;
        let period =
            if self.roots.iter().all(|root| root.is_file()) { FILE_POLL_PERIOD } else { POLL_PERIOD };
        loop {
            tokio::time::sleep(period).await;
            let current = fingerprint(&self.roots);
            if current != self.fingerprint && current == previous {
                self.fingerprint = current;
                return;
            }
            previous = current;
        }
    }
}

/// Hashes the paths, sizes and modification times. Files that cannot be read are left for the toolchain to report.
fn fingerprint(roots: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let entries = roots.iter().flat_map(|root| {
        WalkDir::new(root)
            .sort_by_file_name()
            .into_iter()
            .filter_entry(|entry| entry.depth() == 0 || is_source(entry))
    });
    for entry in entries.flatten().filter(|entry| !entry.file_type().is_dir()) {
        let version = entry.path().metadata().ok().map(|file| (file.len(), file.modified().ok()));
        (entry.path(), version).hash(&mut hasher);
    }
    hasher.finish()
}

fn is_source(entry: &DirEntry) -> bool {
    let name = entry.file_name().to_string_lossy();
    let is_hidden_or_backup = (name.starts_with(['.', '#']) && name != ".well-known") || name.ends_with('~');
    // Go packages can have these names too.
    let is_output = (name == "target" && entry.depth() == 1) || entry.path().join("pyvenv.cfg").exists();
    !is_hidden_or_backup && !is_output && !GENERATED.contains(&&*name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_generated_and_hidden_files() {
        let dir = tempfile::tempdir().unwrap();
        for (file, is_watched) in [
            ("src/main.rs", true),
            ("go.mod", true),
            ("internal/target/main.go", true),
            (".coracle/app.wasm", false),
            ("src/.main.rs.swp", false),
            ("target/release/a", false),
            ("Cargo.lock", false),
        ] {
            let before = fingerprint(&[dir.path().into()]);
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
            assert_eq!(fingerprint(&[dir.path().into()]) != before, is_watched, "{file}");
        }
    }
}
