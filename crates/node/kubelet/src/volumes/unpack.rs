//! Unpacks an untrusted tar archive into a new directory, with bounded memory and disk space. All functions block.
//!
//! Nothing is created through a symlink, so an entry's name is its real location. No file in a database directory can
//! have a second name, through which a guest could write it.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use coracle_cri::DATABASE_DIRECTORY;
use coracle_util::error::root_cause;
use tar::{Archive, Entry, EntryType};

/// Maximum directory depth; saving or restoring a deeper volume fails.
pub(super) const DEPTH_MAX: usize = 128;
/// Maximum size of one entry's headers, which the `tar` crate reads into memory. Larger ones are an error.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// What each file, directory or link counts in addition to its content.
const INODE_BYTES: u64 = 4096;

/// What an archive may still use.
struct Allowance {
    bytes: Cell<u64>,
    inodes: Cell<u64>,
    header_bytes: Cell<u64>,
}

/// Charges for what is read.
struct Metered<'a>(&'a mut dyn Read, &'a Allowance);

/// Unpacks all of `from`, without set-user-ID bits. It may take `bytes_max`, and half of the free inodes.
pub(super) fn unpack(into: &Path, from: &mut dyn Read, bytes_max: u64) -> io::Result<()> {
    let root = into.canonicalize()?;
    let disk = rustix::fs::statvfs(into)?;
    let left = Allowance {
        bytes: Cell::new(bytes_max),
        // Some file systems have no fixed number.
        inodes: Cell::new(if disk.f_files == 0 { u64::MAX } else { disk.f_favail / 2 }),
        header_bytes: Cell::new(HEADER_BYTES_MAX),
    };
    let result = unpack_all(&root, from, &left);
    if result.is_err() && left.bytes.get() == 0 {
        let message = format!("the archive exceeds the {bytes_max} bytes that are available to the volume");
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    result
}

fn unpack_all(root: &Path, from: &mut dyn Read, left: &Allowance) -> io::Result<()> {
    let mut archive = Archive::new(Metered(from, left));
    for entry in archive.entries()? {
        let mut entry = entry?;
        left.header_bytes.set(u64::MAX);
        unpack_entry(root, &mut entry, left).map_err(|error| {
            let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            // The messages of the `tar` crate only repeat the name.
            io::Error::new(error.kind(), format!("{name:.256}: {:.1024}", root_cause(&error)))
        })?;
        left.header_bytes.set(HEADER_BYTES_MAX);
    }
    left.header_bytes.set(u64::MAX);
    // Read up to the trailing checksum to detect a truncated archive.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

fn unpack_entry(root: &Path, entry: &mut Entry<'_, Metered<'_>>, left: &Allowance) -> io::Result<()> {
    let kind = entry.header().entry_type();
    let name = relative(&entry.path()?)?;
    match kind {
        EntryType::XGlobalHeader => return Ok(()),
        EntryType::Link | EntryType::Symlink => check_linkable(&name)?,
        EntryType::Regular | EntryType::Directory if !is_pax_sparse(entry)? => {}
        _ => return Err(io::Error::other("sparse and special files are not supported")),
    }
    let Some(parent) = name.parent() else { return Ok(()) };
    let parent = create_directories(root, parent, left)?;
    let path = root.join(&name);
    let modified = parent.metadata()?.modified()?;
    left.charge_inode()?;
    if kind == EntryType::Link {
        let target = root.join(relative(&entry.link_name()?.unwrap_or_default())?);
        let target = target.canonicalize().unwrap_or_default();
        let inside = target.strip_prefix(root);
        check_linkable(inside.map_err(|_| io::Error::other("the link's target is not in the archive"))?)?;
        fs::hard_link(target, &path)?;
    } else {
        // This replaces an existing link instead of following it.
        entry.unpack(&path)?;
    }
    if kind == EntryType::Directory {
        // Its entries are still to be created.
        let mode = path.metadata()?.permissions().mode();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode | 0o700))?;
    }
    parent.set_modified(modified)
}

fn is_pax_sparse(entry: &mut Entry<'_, Metered<'_>>) -> io::Result<bool> {
    let mut records = entry.pax_extensions()?.into_iter().flatten().map_while(Result::ok);
    Ok(records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")))
}

fn relative(path: &Path) -> io::Result<PathBuf> {
    let parts = path.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
    if parts.clone().any(|part| part == Component::ParentDir) {
        return Err(io::Error::other("path contains `..`"));
    }
    if parts.clone().count() > DEPTH_MAX + 1 {
        return Err(io::Error::other(format!("path is more than {DEPTH_MAX} directories deep")));
    }
    Ok(parts.collect())
}

fn check_linkable(path: &Path) -> io::Result<()> {
    // Some file systems ignore case.
    if path.iter().any(|name| name.eq_ignore_ascii_case(DATABASE_DIRECTORY)) {
        return Err(io::Error::other(format!("links are not allowed for {DATABASE_DIRECTORY} or its files")));
    }
    Ok(())
}

/// Creates the missing directories of a path, and opens the last one.
fn create_directories(root: &Path, names: &Path, left: &Allowance) -> io::Result<File> {
    let mut path = root.to_owned();
    for name in names {
        path.push(name);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(io::Error::other("path leads through a symlink or a file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                left.charge_inode()?;
                fs::create_dir(&path)?;
            }
            Err(error) => return Err(error),
        }
    }
    File::open(path)
}

impl Allowance {
    fn charge_inode(&self) -> io::Result<()> {
        charge(&self.inodes, 1, "the archive has too many entries for the file system")?;
        charge(&self.bytes, INODE_BYTES, "the archive is too large")
    }
}

impl Read for Metered<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        charge(&self.1.header_bytes, count as u64, "tar extended header is too large")?;
        charge(&self.1.bytes, count as u64, "the archive is too large")?;
        Ok(count)
    }
}

fn charge(left: &Cell<u64>, amount: u64, message: &str) -> io::Result<()> {
    let before = left.replace(left.get().saturating_sub(amount));
    if amount > before { Err(io::Error::other(message)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use tar::EntryType::{GNUSparse, Link, Regular, Symlink};

    use super::*;

    fn unpack_entries(entries: &[(EntryType, &str, &str)], bytes_max: u64) -> io::Result<()> {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, target) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            header.as_gnu_mut().unwrap().set_real_size(0);
            header.set_entry_type(*kind);
            header.set_link_name_literal(target).unwrap();
            archive.append_data(&mut header, name, io::empty()).unwrap();
        }
        unpack(tempfile::tempdir().unwrap().path(), &mut &archive.into_inner().unwrap()[..], bytes_max)
    }

    // Threat model: Restored and replaced volumes; Volume restores
    #[test]
    fn hostile_archives_are_bounded() {
        for (kind, name, bytes_max, expected) in [
            (Regular, "n".repeat(1 << 20), u64::MAX, "header is too large"),
            (Regular, "d/".repeat(DEPTH_MAX + 1) + "f", u64::MAX, "directories deep"),
            (Regular, "a/b/c/d".to_owned(), 4 * INODE_BYTES, "exceeds"),
            (GNUSparse, "f".to_owned(), u64::MAX, "not supported"),
        ] {
            let error = unpack_entries(&[(kind, &name, "")], bytes_max).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    // Threat model: Volume restores
    #[test]
    fn databases_cannot_have_a_second_name() {
        // A guest can create such a symlink, but cannot follow it.
        let valid = [(Regular, ".coracle-db/a", ""), (Regular, "./f", ""), (Symlink, "s", ".coracle-db")];
        let with = |entry| unpack_entries(&[&valid[..], &[entry]].concat(), u64::MAX);
        with((Link, "g", "./f")).unwrap();
        for entry in [
            (Link, "g", ".coracle-db/a"),
            (Link, "g", "s/a"),
            (Link, ".coracle-db/b", "f"),
            (Link, "s/b", "f"),
            (Symlink, ".coracle-db/b", "../f"),
            (Symlink, "s/b", "../f"),
            (Symlink, "sub/.CORACLE-DB", ".."),
        ] {
            assert!(with(entry).is_err(), "{entry:?}");
        }
    }
}
