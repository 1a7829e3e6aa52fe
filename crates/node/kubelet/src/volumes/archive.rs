//! Saves and restores a `local-path` volume as a gzipped tar archive. All functions block.
//!
//! A guest may write to the directory during a save, and could swap the next entry for a symlink to the
//! node's keys. So everything is opened relative to its directory, and no symlink is followed.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use coracle_cri::DATABASE_DIRECTORY;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::durable;
use coracle_util::fs::remove_tree;
use digest_io::IoWrapper;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fstatvfs, openat, readlinkat, statat};
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};

use super::databases::Databases;
use super::unpack::{self, DEPTH_MAX};

/// The modification time of directories and managed databases, in Unix seconds. Their real times change whenever a
/// database is copied or locked, so the archive of an unchanged volume would differ. `tar` warns about 0.
const FIXED_MTIME: u64 = 1_000_000_000;

/// Writes the archive. Fails if the directory is missing, since an empty archive would pass for a backup.
pub(crate) fn save(directory: &Path, databases: &Databases<'_>, to: impl Write) -> io::Result<()> {
    write_tar(directory, databases, GzEncoder::new(to, Compression::fast()))?.finish()?.flush()
}

/// The SHA-256 digest of the uncompressed archive, which stays the same while the volume does.
pub(crate) fn digest(directory: &Path, databases: &Databases<'_>) -> io::Result<String> {
    Ok(hex::encode(write_tar(directory, databases, IoWrapper(Sha256::new()))?.0.finalize()))
}

fn write_tar<W: Write>(directory: &Path, databases: &Databases<'_>, to: W) -> io::Result<W> {
    let top = File::open(directory)?;
    let mut archive = Builder::new(to);
    // Sparse files and hard links cost a guest nothing, but could take hours to read.
    let disk = fstatvfs(&top)?;
    let mut bytes_left =
        if disk.f_blocks == 0 { u64::MAX } else { disk.f_blocks.saturating_mul(disk.f_frsize) };
    append_directory(&mut archive, &mut bytes_left, databases, &top, Path::new(""))?;
    archive.into_inner()
}

fn append_directory(
    archive: &mut Builder<impl Write>,
    bytes_left: &mut u64,
    databases: &Databases<'_>,
    directory: &File,
    path: &Path,
) -> io::Result<()> {
    if path.components().count() > DEPTH_MAX {
        return Err(io::Error::other(format!("path is more than {DEPTH_MAX} directories deep")));
    }
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = Path::new(std::ffi::OsStr::from_bytes(entry.file_name().to_bytes()));
        if name == Path::new(".") || name == Path::new("..") {
            continue;
        }
        let path = path.join(name);
        match append(archive, bytes_left, databases, directory, name, &path) {
            Ok(Some(below)) => append_directory(archive, bytes_left, databases, &below, &path)?,
            Ok(None) => {}
            // Removed meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }
    Ok(())
}

/// Appends one entry, and returns its handle if it is a directory.
fn append(
    archive: &mut Builder<impl Write>,
    bytes_left: &mut u64,
    databases: &Databases<'_>,
    parent: &File,
    name: &Path,
    path: &Path,
) -> io::Result<Option<File>> {
    // Hide the kind of the error, because the caller skips entries that fail with `NotFound`.
    if let Some(copies) = databases.substitute(parent, path).map_err(io::Error::other)? {
        for (name, copy) in copies {
            append_open(archive, bytes_left, copy, &path.with_file_name(name))?;
        }
        return Ok(None);
    }
    match FileType::from_raw_mode(statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode) {
        FileType::RegularFile | FileType::Directory => {}
        FileType::Symlink => return append_symlink(archive, parent, name, path).map(|()| None),
        // Guests cannot create other file types.
        _ => return Ok(None),
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    append_open(archive, bytes_left, openat(parent, name, flags, Mode::empty())?.into(), path)
}

fn append_open(
    archive: &mut Builder<impl Write>,
    bytes_left: &mut u64,
    file: File,
    path: &Path,
) -> io::Result<Option<File>> {
    let data = file.metadata()?;
    let mut header = Header::new_gnu();
    header.set_metadata(&data);
    if data.is_dir() || path.parent().is_some_and(|parent| parent.ends_with(DATABASE_DIRECTORY)) {
        header.set_mtime(FIXED_MTIME);
    }
    if data.is_dir() {
        archive.append_data(&mut header, path, io::empty())?;
        return Ok(Some(file));
    }
    *bytes_left = bytes_left.checked_sub(data.len()).ok_or_else(|| {
        io::Error::other("the volume's apparent size exceeds the capacity of its file system")
    })?;
    // Pad or truncate to the size in the header, in case the file changes.
    archive.append_data(&mut header, path, (&file).chain(io::repeat(0)).take(data.len()))?;
    Ok(None)
}

fn append_symlink(
    archive: &mut Builder<impl Write>,
    parent: &File,
    name: &Path,
    path: &Path,
) -> io::Result<()> {
    let target = readlinkat(parent, name, Vec::new())?;
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Symlink);
    header.set_mode(0o777);
    header.set_size(0);
    archive.append_link(&mut header, path, std::ffi::OsStr::from_bytes(target.to_bytes()))
}

/// Whether a volume has nothing in it.
pub(crate) fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory)
        .map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |mut all| all.next().is_none())
}

/// Replaces the directory with the archive's content, but only once all of it is unpacked and on disk.
/// `bytes_max` limits the decompressed size, plus a charge for each inode. With `namespace_bytes`, the content must
/// also fit into the share of a namespace that has that much on the disk already.
pub(crate) fn restore(
    directory: &Path,
    from: impl Read,
    bytes_max: u64,
    namespace_bytes: Option<u64>,
) -> io::Result<()> {
    let new = sibling_path(directory, "new");
    let old = sibling_path(directory, "old");
    remove_partial(directory)?;
    fs::create_dir_all(&new)?;
    let mut tar = WithinShare { from: &mut GzDecoder::new(from), directory: &new, namespace_bytes };
    if let Err(error) = fill(&new, &mut tar, bytes_max) {
        return remove(&new).and(Err(error));
    }
    match fs::rename(directory, &old) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => durable::rename(&new, directory)?,
    }
    remove(&old)
}

/// Removes what an interrupted [`restore`] has left.
pub(super) fn remove_partial(directory: &Path) -> io::Result<()> {
    ["new", "old"].into_iter().try_for_each(|role| remove(&sibling_path(directory, role)))
}

fn fill(into: &Path, tar: &mut dyn Read, bytes_max: u64) -> io::Result<()> {
    unpack::unpack(into, tar, bytes_max)?;
    fs::set_permissions(into, fs::Permissions::from_mode(0o777))?;
    durable::sync_file_system(into)
}

/// Fails when the disk has no more space for what is read. Concurrent restores and pods take from the same space.
struct WithinShare<'a> {
    from: &'a mut dyn Read,
    directory: &'a Path,
    namespace_bytes: Option<u64>,
}

impl Read for WithinShare<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        let disk = Unreserved::at(self.directory)?;
        disk.check(length as u64)?;
        if let Some(used) = &mut self.namespace_bytes {
            if disk.namespace_share(*used) < length as u64 {
                let message = "the archive exceeds the namespace's share of the disk";
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            *used = used.saturating_add(length as u64);
        }
        Ok(length)
    }
}

/// A hidden sibling path; it cannot collide, as no volume name starts with a dot.
fn sibling_path(directory: &Path, role: &str) -> PathBuf {
    directory.with_file_name(format!(".{role}-{}", directory.file_name().unwrap_or_default().display()))
}

fn remove(directory: &Path) -> io::Result<()> {
    remove_tree(directory)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn restore_is_atomic_and_preserves_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let long = "d/".repeat(80);
        fs::create_dir_all(from.join(&long)).unwrap();
        fs::write(from.join(&long).join("file"), [7; 5000]).unwrap();
        fs::set_permissions(from.join(&long).join("file"), fs::Permissions::from_mode(0o4640)).unwrap();
        symlink(dir.path(), from.join("out")).unwrap();
        let mut archive = Vec::new();
        let databases = Databases { state_dir: dir.path(), back_up: &|_, _| Ok(false) };
        save(&from, &databases, &mut archive).unwrap();
        assert_eq!(save(&to, &databases, io::sink()).unwrap_err().kind(), io::ErrorKind::NotFound);

        fs::create_dir(&to).unwrap();
        fs::write(to.join("before"), "").unwrap();
        assert!(restore(&to, &archive[..archive.len() - 1], u64::MAX, None).is_err());
        assert_eq!(restore(&to, &archive[..], 4096, None).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(to.join("before").exists());

        restore(&to, &archive[..], u64::MAX, None).unwrap();
        let file = to.join(&long).join("file");
        assert_eq!(fs::read(&file).unwrap(), [7; 5000]);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o7777, 0o640);
        assert_eq!(fs::read_link(to.join("out")).unwrap(), dir.path());
        assert!(!to.join("before").exists());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary directories remain");
    }

    #[test]
    fn digest_is_that_of_the_archive_and_changes_only_with_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let database = volume.join(".coracle-db/a.sqlite");
        fs::create_dir_all(volume.join(DATABASE_DIRECTORY)).unwrap();
        fs::write(&database, "one").unwrap();
        let copies = std::cell::Cell::new(0);
        let back_up = |path: &Path, copy: &Path| -> io::Result<bool> {
            fs::copy(volume.join(path), copy)?;
            let time =
                std::time::UNIX_EPOCH + std::time::Duration::from_secs(copies.replace(copies.get() + 1));
            File::open(copy)?.set_modified(time)?;
            Ok(true)
        };
        let databases = Databases { state_dir: dir.path(), back_up: &back_up };

        let mut archive = Vec::new();
        let mut tar = Vec::new();
        save(&volume, &databases, &mut archive).unwrap();
        GzDecoder::new(&archive[..]).read_to_end(&mut tar).unwrap();
        let saved = hex::encode(Sha256::digest(tar));
        assert_eq!(digest(&volume, &databases).unwrap(), saved);

        fs::write(&database, "two").unwrap();
        assert_ne!(digest(&volume, &databases).unwrap(), saved);
    }

    #[test]
    fn huge_sparse_file_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("sparse")).unwrap();
        let disk = fstatvfs(&file).unwrap();
        file.set_len(disk.f_blocks * disk.f_frsize + (1 << 30)).unwrap();
        let databases = Databases { state_dir: dir.path(), back_up: &|_, _| Ok(false) };
        let error = save(dir.path(), &databases, &mut [0_u8; 1024][..]).unwrap_err();
        assert!(error.to_string().contains("apparent size"), "{error}");
    }

    // Threat model: SQLite files
    #[test]
    fn databases_are_replaced_by_copies() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let files = [
            (".coracle-db/a.sqlite", "live", Some("copy")),
            (".coracle-db/a.sqlite-journal", "journal", None),
            (".coracle-db/corrupt.sqlite", "raw", Some("raw")),
            (".coracle-db/corrupt.sqlite-journal", "journal", Some("journal")),
            ("embedded", "SQLite format 3\0", Some("SQLite format 3\0")),
            ("embedded-wal", "log", Some("log")),
            ("embedded-shm", "index", None),
            ("travel-journal", "text", Some("text")),
        ];
        fs::create_dir_all(from.join(".coracle-db")).unwrap();
        fs::create_dir(from.join("embedded.lock")).unwrap();
        for (name, content, _) in files {
            fs::write(from.join(name), content).unwrap();
        }
        let copy = |path: &Path, to: &Path| fs::write(to, "copy").map(|()| path.ends_with("a.sqlite"));
        let mut archive = Vec::new();
        save(&from, &Databases { state_dir: dir.path(), back_up: &copy }, &mut archive).unwrap();
        restore(&to, &archive[..], u64::MAX, None).unwrap();
        for (name, _, expected) in files {
            assert_eq!(fs::read_to_string(to.join(name)).ok().as_deref(), expected, "{name}");
        }
        assert!(!to.join("embedded.lock").exists());

        let link = |_: &Path, to: &Path| symlink(from.join("embedded"), to).map(|()| true);
        save(&from, &Databases { state_dir: dir.path(), back_up: &link }, io::sink()).unwrap_err();
        assert!(is_empty(&dir.path().join("database-copies")));
    }

    #[test]
    fn an_archive_writes_nothing_outside_of_its_volume() {
        let dir = tempfile::tempdir().unwrap();
        let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        let mut header = Header::new_gnu();
        header.set_size(0);
        header.set_mode(0o644);
        header.set_entry_type(EntryType::Symlink);
        archive.append_link(&mut header.clone(), "out", dir.path()).unwrap();
        header.set_entry_type(EntryType::Regular);
        archive.append_data(&mut header, "out/planted", io::empty()).unwrap();
        let archive = archive.into_inner().unwrap().finish().unwrap();
        assert!(restore(&dir.path().join("volume"), &archive[..], u64::MAX, None).is_err());
        assert!(is_empty(dir.path()));
    }
}
