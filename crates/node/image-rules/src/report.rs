//! The record of simulated containers and replaced images, which outlives their pods, so that a test run can end by listing them.
//!
//! It is a file in the cluster's data directory with one line per start: the image and the container, separated by a
//! space. A replaced image has no container. Kubelets append whole lines with one write.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

/// The file's name in the data directory.
pub const FILE: &str = "simulated-containers";
/// The size at which the file stops growing, in bytes. The summary then notes that it is incomplete.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Containers that the summary names per image; the rest are counted.
const CONTAINERS_SHOWN_MAX: usize = 10;

/// Records the start of a simulated container, named as `namespace/pod/container`, in `file`.
///
/// # Errors
/// If the file cannot be written.
pub fn append(file: &Path, image: &str, container: &str) -> io::Result<()> {
    append_line(file, &format!("{image} {container}"))
}

/// Records that a module or a host command runs in place of `image`.
///
/// # Errors
/// If the file cannot be written.
pub fn append_replaced(file: &Path, image: &str) -> io::Result<()> {
    append_line(file, image)
}

fn append_line(file: &Path, line: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().create(true).append(true).open(file)?;
    if file.metadata()?.len() >= FILE_BYTES_MAX {
        return Ok(());
    }
    file.write_all(format!("{line}\n").as_bytes())
}

/// Lists the containers that a cluster has simulated and the images that it has replaced, as warnings for the
/// terminal. Returns `None` if there were none.
///
/// # Errors
/// If the record exists but cannot be read.
pub fn summary(data_dir: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(data_dir.join(FILE)) {
        Ok(text) => Ok(summarize(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn summarize(text: &str) -> Option<String> {
    let mut by_image: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (image, container) in text.lines().filter_map(|line| line.split_once(' ')) {
        by_image.entry(image).or_default().insert(container);
    }
    let mut lines = Vec::new();
    if !by_image.is_empty() {
        lines.push("warning: these containers were simulated, so their code did not run:".to_owned());
    }
    for (image, containers) in &by_image {
        lines.push(format!("  {image}"));
        lines.extend(containers.iter().take(CONTAINERS_SHOWN_MAX).map(|name| format!("    {name}")));
        if containers.len() > CONTAINERS_SHOWN_MAX {
            lines.push(format!("    and {} more", containers.len() - CONTAINERS_SHOWN_MAX));
        }
    }
    let replaced: BTreeSet<&str> =
        text.lines().filter(|line| !line.is_empty() && !line.contains(' ')).collect();
    if !replaced.is_empty() {
        lines.push(
            "warning: these images were replaced, so their tags, users and commands were not checked:"
                .to_owned(),
        );
        lines.extend(replaced.iter().map(|image| format!("  {image}")));
    }
    if text.len() as u64 >= FILE_BYTES_MAX {
        lines.push("  and others that exceeded the size of the record".to_owned());
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_containers_by_image() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(summary(dir.path()).unwrap(), None);
        let file = dir.path().join(FILE);
        for pod in (0..12).chain(0..2) {
            append(&file, "redis:8", &format!("db/cache-{pod:02}/redis")).unwrap();
        }
        append(&file, "curl", "db/test/check").unwrap();
        let summary = summary(dir.path()).unwrap().unwrap();
        let lines: Vec<&str> = summary.lines().collect();
        assert_eq!(lines[1..5], ["  curl", "    db/test/check", "  redis:8", "    db/cache-00/redis"]);
        assert_eq!(lines[14..], ["    and 2 more"]);
    }

    #[test]
    fn lists_each_replaced_image_once() {
        let summary = summarize("curl:typo\ncurl:typo\n").unwrap();
        assert!(
            summary.starts_with("warning: these images were replaced") && summary.ends_with(":\n  curl:typo")
        );
    }
}
