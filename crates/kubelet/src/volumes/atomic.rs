//! Atomic updates of a set of files, like upstream's `AtomicWriter`.
//!
//! The files live in a uniquely named directory, `..data` is a link to it, and every visible name is a link
//! through `..data`. Replacing `..data` with one rename switches them all, so a reader sees either the old
//! set or the new one. This is the upstream kubelet's layout, which applications that watch `..data` rely on.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use coracle_plan::kubelet::volume::{File, Payload};

use super::make_dir;

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Makes `dir` contain exactly `payload`. Returns whether the content changed.
pub(super) fn write(dir: &Path, payload: &Payload) -> io::Result<bool> {
    let names: BTreeSet<&str> =
        payload.keys().filter_map(|path| path.split('/').find(|p| !p.is_empty())).collect();
    let data = dir.join(DATA);
    let Ok(current) = fs::read_link(&data) else {
        // First write: nothing to replace, and no stale links.
        make_dir(dir, 0o755)?;
        symlink(write_payload(dir, payload)?, data)?;
        create_links(dir, &names)?;
        return Ok(true);
    };
    let current = dir.join(current);
    let changed = !matches_payload(&current, payload);
    if changed {
        let link = dir.join(DATA_NEW);
        remove_if_exists(&link)?;
        symlink(write_payload(dir, payload)?, &link)?;
        fs::rename(&link, data)?;
    }
    create_links(dir, &names)?;
    remove_stale_links(dir, &names)?;
    if changed {
        fs::remove_dir_all(current)?;
    }
    Ok(changed)
}

/// Links every top-level name through `..data`.
fn create_links(dir: &Path, names: &BTreeSet<&str>) -> io::Result<()> {
    for name in names {
        match symlink(Path::new(DATA).join(name), dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes top-level links that are not in `names`.
fn remove_stale_links(dir: &Path, names: &BTreeSet<&str>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !names.contains(name.as_ref()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Writes the files into a new timestamped directory and returns its name.
fn write_payload(dir: &Path, payload: &Payload) -> io::Result<String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let name = format!("..{}_{:09}", now.as_secs(), now.subsec_nanos());
    let fresh = dir.join(&name);
    fs::create_dir(&fresh)?;
    fs::set_permissions(&fresh, fs::Permissions::from_mode(0o755))?;
    for (path, file) in payload {
        write_file(&fresh, path, file)?;
    }
    Ok(name)
}

fn write_file(dir: &Path, path: &str, file: &File) -> io::Result<()> {
    if let Some((parent_dir, _)) = path.rsplit_once('/') {
        fs::create_dir_all(dir.join(parent_dir))?;
    }
    let mut out = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(path))?;
    out.write_all(&file.data)?;
    out.set_permissions(fs::Permissions::from_mode(file.mode))
}

/// Whether `dir` holds exactly these files.
fn matches_payload(dir: &Path, payload: &Payload) -> bool {
    let same = |(path, file): (&String, &File)| {
        let path = dir.join(path);
        let mode = fs::metadata(&path).map(|m| m.permissions().mode() & 0o777).ok();
        mode == Some(file.mode) && fs::read(&path).is_ok_and(|data| data == file.data)
    };
    count_files(dir).is_ok_and(|count| count == payload.len()) && payload.iter().all(same)
}

fn count_files(dir: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        count += if entry.file_type()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }
    Ok(count)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str, u32)]) -> Payload {
        files
            .iter()
            .map(|(path, text, mode)| {
                ((*path).to_owned(), File { data: text.as_bytes().to_vec(), mode: *mode })
            })
            .collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
            .filter(|n| !n.starts_with(".."))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn creates_updates_and_removes_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("v");
        assert!(write(&dir, &payload(&[("a", "1", 0o644), ("d/b", "2", 0o600)])).unwrap());
        assert_eq!(names(&dir), ["a", "d"]);
        assert_eq!(fs::read_to_string(dir.join("d/b")).unwrap(), "2");
        let mode = fs::metadata(dir.join("d/b")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let before = fs::read_link(dir.join(DATA)).unwrap();
        assert!(!write(&dir, &payload(&[("a", "1", 0o644), ("d/b", "2", 0o600)])).unwrap());
        assert_eq!(fs::read_link(dir.join(DATA)).unwrap(), before);

        assert!(write(&dir, &payload(&[("a", "3", 0o644)])).unwrap());
        assert_eq!(names(&dir), ["a"]);
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "3");
        assert!(!dir.join(before).exists());
    }

    #[test]
    fn recovers_from_interrupted_write() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, files) = (temp.path(), payload(&[("a", "1", 0o644)]));
        // Interrupted before `..data` existed, and before the visible links were created.
        fs::create_dir(dir.join("..1_000000001")).unwrap();
        assert!(write(dir, &files).unwrap());
        fs::remove_file(dir.join("a")).unwrap();
        assert!(!write(dir, &files).unwrap());
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "1");
    }
}
