//! Atomic updates of a set of files, like upstream's `AtomicWriter`.
//!
//! The files live in a uniquely named directory, `..data` is a link to it, and every visible name is a link
//! through `..data`. Replacing `..data` with one rename switches them all, so a reader sees either the old
//! set or the new one. This is the upstream kubelet's layout, which applications that watch `..data` rely on.
//!
//! After a power loss, a node without an API server must not use incomplete files. An update is therefore
//! synced before the switch. The first version is synced in the background, so that the pod starts without
//! waiting; [`verify`] detects its loss by the checksum in the directory's name.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use coracle_util::corruption;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::disk_usage::ENTRY_BYTES;
use coracle_util::durable;

use super::make_dir;
use crate::plan::volume::{File, Payload};

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";
/// Precedes the checksum in the name of a version's directory.
const CHECKSUM_SEPARATOR: &str = "_crc";
/// Smaller volumes can use the disk's reserve, so that pods still get their ServiceAccount tokens.
const UNCHECKED_BYTES_MAX: u64 = 64 << 10;

/// Makes `dir` contain exactly `payload`. Returns whether the content changed. Nothing is synced unless
/// `is_durable`.
pub(super) fn write(dir: &Path, payload: &Payload<'_>, is_durable: bool) -> io::Result<bool> {
    let names: BTreeSet<&str> =
        payload.keys().filter_map(|path| path.split('/').find(|p| !p.is_empty())).collect();
    let data = dir.join(DATA);
    let Ok(current) = fs::read_link(&data) else {
        // First write: nothing to replace, and no stale links.
        make_dir(dir, 0o755)?;
        let version = write_payload(dir, payload)?;
        symlink(&version, data)?;
        create_links(dir, &names)?;
        if is_durable {
            durable::sync_later(paths_to_sync(dir, &version, payload));
        }
        return Ok(true);
    };
    let changed = !matches_payload(&dir.join(&current), payload);
    if changed && is_durable && verify(dir).is_err() {
        corruption::report(dir, "writing the volume again");
    }
    let version = if changed { switch_to(dir, payload, is_durable)? } else { current };
    create_links(dir, &names)?;
    if changed && is_durable {
        durable::sync_path(dir)?;
    }
    remove_stale_entries(dir, &names, &version)?;
    Ok(changed)
}

/// Checks that `dir` holds a complete version, and restores its links.
pub(super) fn verify(dir: &Path) -> io::Result<()> {
    let version = fs::read_link(dir.join(DATA))?;
    let current = dir.join(&version);
    let found = format!("{CHECKSUM_SEPARATOR}{:08x}", checksum_on_disk(&current, Path::new(""))?);
    if !version.to_string_lossy().ends_with(&found) {
        return Err(io::Error::other(coracle_util::sealed::ChecksumMismatch));
    }
    let names = fs::read_dir(current)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    create_links(dir, &names.collect::<io::Result<Vec<_>>>()?.iter().map(String::as_str).collect())
}

/// Writes a new version, points `..data` at it and returns its name.
fn switch_to(dir: &Path, payload: &Payload<'_>, is_durable: bool) -> io::Result<PathBuf> {
    let version = write_payload(dir, payload)?;
    let link = dir.join(DATA_NEW);
    if is_durable {
        paths_to_sync(dir, &version, payload).iter().try_for_each(|path| match durable::sync_path(path) {
            // No guest can read such a file either.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        })?;
    }
    remove_if_exists(&link)?;
    symlink(&version, &link)?;
    fs::rename(&link, dir.join(DATA))?;
    Ok(version)
}

/// The files of a version, and the directories from there up to `dir`.
fn paths_to_sync(dir: &Path, version: &Path, payload: &Payload<'_>) -> BTreeSet<PathBuf> {
    let version = dir.join(version);
    let inside = payload.keys().flat_map(|path| Path::new(path).ancestors()).map(|path| version.join(path));
    inside.chain([version.clone(), dir.to_owned()]).collect()
}

/// The checksum of one file. A version's checksum is their sum, which does not depend on the order.
fn checksum(path: &Path, mode: u32, data: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in path.components().filter(|part| matches!(part, Component::Normal(_))) {
        hasher.update(part.as_os_str().as_bytes());
        hasher.update(b"/");
    }
    hasher.update(&(mode & 0o777).to_le_bytes());
    // Content that its owner may not read cannot be verified.
    hasher.update(if mode & 0o400 == 0 { &[] } else { data });
    hasher.finalize()
}

fn checksum_on_disk(root: &Path, below: &Path) -> io::Result<u32> {
    fs::read_dir(root.join(below))?.try_fold(0_u32, |sum, entry| {
        let entry = entry?;
        let path = below.join(entry.file_name());
        let metadata = entry.metadata()?;
        let part = match metadata.permissions().mode() {
            _ if metadata.is_dir() => checksum_on_disk(root, &path)?,
            mode if mode & 0o400 == 0 => checksum(&path, mode, &[]),
            mode => checksum(&path, mode, &fs::read(entry.path())?),
        };
        Ok(sum.wrapping_add(part))
    })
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

/// Removes top-level links that are not in `names`, and all versions but the current one.
fn remove_stale_entries(dir: &Path, names: &BTreeSet<&str>, version: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !names.contains(name.as_ref()) {
            fs::remove_file(entry.path())?;
        } else if name.starts_with("..") && entry.file_type()?.is_dir() && entry.file_name() != version {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Writes the files into a new directory and returns its name: a timestamp and the checksum.
fn write_payload(dir: &Path, payload: &Payload<'_>) -> io::Result<PathBuf> {
    let bytes: u64 = payload.values().map(|file| ENTRY_BYTES + file.data.len() as u64).sum();
    if bytes > UNCHECKED_BYTES_MAX {
        Unreserved::at(dir)?.check(bytes)?;
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let checksums = payload.iter().map(|(path, file)| checksum(Path::new(path), file.mode, &file.data));
    let sum = checksums.fold(0, u32::wrapping_add);
    let name =
        PathBuf::from(format!("..{}_{:09}{CHECKSUM_SEPARATOR}{sum:08x}", now.as_secs(), now.subsec_nanos()));
    let fresh = dir.join(&name);
    fs::create_dir(&fresh)?;
    fs::set_permissions(&fresh, fs::Permissions::from_mode(0o755))?;
    for (path, file) in payload {
        write_file(&fresh, path, file)?;
    }
    Ok(name)
}

fn write_file(dir: &Path, path: &str, file: &File<'_>) -> io::Result<()> {
    if let Some((parent_dir, _)) = path.rsplit_once('/') {
        fs::create_dir_all(dir.join(parent_dir))?;
    }
    let mut out = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(path))?;
    out.write_all(&file.data)?;
    out.set_permissions(fs::Permissions::from_mode(file.mode))
}

/// Whether `dir` holds exactly these files.
fn matches_payload(dir: &Path, payload: &Payload<'_>) -> bool {
    let same = |(path, file): (&String, &File<'_>)| {
        let path = dir.join(path);
        let mode = fs::metadata(&path).map(|m| m.permissions().mode() & 0o777).ok();
        mode == Some(file.mode) && fs::read(&path).is_ok_and(|data| data == *file.data)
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

    fn payload(files: &[(&str, &str, u32)]) -> Payload<'static> {
        files
            .iter()
            .map(|(path, text, mode)| {
                ((*path).to_owned(), File { data: text.as_bytes().to_vec().into(), mode: *mode })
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
        assert!(write(&dir, &payload(&[("a", "1", 0o644), ("d/b", "2", 0o600)]), true).unwrap());
        assert_eq!(names(&dir), ["a", "d"]);
        assert_eq!(fs::read_to_string(dir.join("d/b")).unwrap(), "2");
        let mode = fs::metadata(dir.join("d/b")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let before = fs::read_link(dir.join(DATA)).unwrap();
        assert!(!write(&dir, &payload(&[("a", "1", 0o644), ("d/b", "2", 0o600)]), true).unwrap());
        assert_eq!(fs::read_link(dir.join(DATA)).unwrap(), before);

        assert!(write(&dir, &payload(&[("a", "3", 0o644)]), true).unwrap());
        assert_eq!(names(&dir), ["a"]);
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "3");
        assert!(!dir.join(before).exists());
    }

    #[test]
    fn recovers_from_interrupted_write() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let files = payload(&[("a", "1", 0o644)]);
        // Interrupted before `..data` existed, and before the visible links were created.
        fs::create_dir(dir.join("..1_000000001")).unwrap();
        assert!(write(dir, &files, true).unwrap());
        fs::remove_file(dir.join("a")).unwrap();
        assert!(!write(dir, &files, true).unwrap());
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "1");
    }

    #[test]
    fn detects_and_repairs_files_lost_in_a_power_cut() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let files = payload(&[("a", "1", 0o644), ("d//b", "2", 0o600)]);
        write(dir, &files, true).unwrap();
        fs::remove_file(dir.join("a")).unwrap();
        verify(dir).unwrap();
        fs::write(dir.join("a"), "").unwrap();
        assert!(verify(dir).is_err());
        fs::remove_dir_all(dir.join(DATA).canonicalize().unwrap()).unwrap();
        assert!(verify(dir).is_err());
        assert!(write(dir, &files, true).unwrap());
        verify(dir).unwrap();
    }
}
