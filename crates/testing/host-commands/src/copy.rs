//! Adapts the `tar` command with which `kubectl cp` reads from a container. No I/O.
//!
//! Mapping its path is not enough: kubectl requires the archive's names to start with the path in the container,
//! and it skips symbolic links, which is what mounts are.

use std::path::{Path, PathBuf};

/// The paths of a container that are below its directory. All other paths refer to the host.
pub(super) struct Layout {
    /// The container's directory.
    pub(super) root: String,
    /// Directory mounts and the rule's `paths`.
    pub(super) directories: Vec<String>,
    /// Mounts of single files.
    pub(super) files: Vec<String>,
}

impl Layout {
    /// The command to run in place of `args`, if that archives one of these paths.
    pub(super) fn archive_argv(&self, args: &[String]) -> Option<Vec<String>> {
        match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["tar", "cf" | "-cf", "-", path] => self.tar(Path::new(path)),
            // With `--retries`.
            ["sh", "-c", script] => {
                let (path, offset) = script.strip_prefix("tar cf - ")?.rsplit_once(" | tail -c+")?;
                let script = format!("\"$@\" | tail -c+{}", offset.parse::<u64>().ok()?);
                let shell = ["sh", "-c", script.as_str(), "sh"].map(str::to_owned);
                Some(shell.into_iter().chain(self.tar(Path::new(path))?).collect())
            }
            _ => None,
        }
    }

    fn tar(&self, path: &Path) -> Option<Vec<String>> {
        let is_file_mount = self.files.iter().any(|file| Path::new(file) == path);
        let directories = || self.directories.iter().map(Path::new);
        if !is_file_mount && !directories().any(|directory| path.starts_with(directory)) {
            return None;
        }
        let name = |path: &Path| path.components().skip(1).collect::<PathBuf>().display().to_string();
        let options = if is_file_mount { "-chf" } else { "-cf" };
        let mut argv = Vec::from(["tar", options, "-", "-C", self.root.as_str(), "--"].map(str::to_owned));
        if !directories().any(|directory| directory == path) {
            argv.push(name(path));
        }
        // The dot follows a mount's link. `-h` would also follow the links within the volume.
        argv.extend(
            directories()
                .filter(|directory| directory.starts_with(path))
                .map(|directory| name(directory) + "/."),
        );
        Some(argv)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_mounts_under_their_names_in_the_container() {
        let split = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let layout = Layout { root: "/r".to_owned(), directories: split("/a,/a/b/c"), files: split("/f") };
        for (args, expected) in [
            ("tar,cf,-,/a//x", Some("tar,-cf,-,-C,/r,--,a/x")),
            ("tar,cf,-,/a/", Some("tar,-cf,-,-C,/r,--,a/.,a/b/c/.")),
            ("tar,cf,-,/a/b", Some("tar,-cf,-,-C,/r,--,a/b,a/b/c/.")),
            ("tar,cf,-,/f", Some("tar,-chf,-,-C,/r,--,f")),
            ("sh,-c,tar cf - /a/x | tail -c+7", Some("sh,-c,\"$@\" | tail -c+7,sh,tar,-cf,-,-C,/r,--,a/x")),
            ("tar,cf,-,/ab", None),
            ("tar,cf,-,a/x", None),
            ("tar,-xmf,-,-C,/a", None),
        ] {
            assert_eq!(layout.archive_argv(&split(args)), expected.map(split), "{args}");
        }
    }
}
