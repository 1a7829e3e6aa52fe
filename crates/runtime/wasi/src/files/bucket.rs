//! A key-value store in a directory: one file per key, named by percent-encoding everything but letters and
//! digits. Values are replaced atomically. On a volume, a change is durable when the call returns.
//!
//! If that gives no valid file name, the name is `~` and the key's SHA-256 in hexadecimal. Such a file starts with
//! the encoded key and a newline.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use coracle_images::Digest;
use coracle_keyvalue_protocol::KEY_BYTES_MAX;
use coracle_util::budget::Reservation;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use super::host::error_code;
use super::node::{Directory, FileNode, Result};
use super::operations::DirStream;
use super::path::{BaseDirectory, resolve};
use super::permissions::{Credentials, SEARCH, WRITE};

/// Longest value, in bytes.
const VALUE_BYTES_MAX: u64 = 16 << 20;
/// Prefix of temporary files. No encoded key starts with it.
const TEMP_PREFIX: &str = ".";

/// Prefix of the files that are named by a hash.
const HASHED_PREFIX: char = '~';
/// Longest file name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// Locks that serialize the writes of a key within this process, striped by bucket and key.
static WRITE_LOCKS: [Mutex<()>; 256] = [const { Mutex::new(()) }; 256];

/// A handle to a bucket, with the caller's credentials; `None` skips permission checks.
#[derive(Clone)]
pub(crate) struct Bucket(pub(super) Directory, Option<Arc<Credentials>>);

impl Bucket {
    fn find(&self, name: &str) -> Result<Option<FileNode>> {
        let base = BaseDirectory { directory: self.0.clone(), is_root: false, credentials: self.1.clone() };
        Ok(resolve(&base, name, false)?.node)
    }

    pub(crate) fn exists(&self, key: &str) -> Result<bool> {
        Ok(matches!(self.find(&locate(key).0)?, Some(FileNode::File(_))))
    }

    /// Reads a value, after adding its size to `memory`.
    pub(crate) fn get(&self, key: &str, memory: &mut Reservation) -> Result<Option<Vec<u8>>> {
        let (name, header) = locate(key);
        let Some(FileNode::File(file)) = self.find(&name)? else { return Ok(None) };
        // One handle, since the value may be replaced meanwhile.
        let file = file.open(false, false)?;
        let size = file.stat()?.size;
        if size > VALUE_BYTES_MAX + header.len() as u64 {
            return Err(ErrorCode::FileTooLarge);
        }
        memory.grow(size).map_err(|_| ErrorCode::InsufficientMemory)?;
        let mut content = super::read_prefix(&file, size)?;
        if !content.starts_with(header.as_bytes()) {
            return Err(ErrorCode::IllegalByteSequence);
        }
        content.drain(..header.len());
        Ok(Some(content))
    }

    fn check_writable(&self) -> Result<()> {
        if !self.0.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        self.1
            .as_ref()
            .map_or(Ok(()), |credentials| credentials.check(self.0.permissions(credentials)?, WRITE | SEARCH))
    }

    pub(crate) fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        let (name, header) = locate(key);
        self.check_writable()?;
        if value.len() as u64 > VALUE_BYTES_MAX {
            return Err(ErrorCode::FileTooLarge);
        }
        self.write(&name, &header, value)?;
        self.0.sync()
    }

    fn write(&self, name: &str, header: &str, value: &[u8]) -> Result<()> {
        let temp_name = format!("{TEMP_PREFIX}{:016x}", rand::random::<u64>());
        let file = self.0.create_file(&temp_name, self.1.as_deref())?;
        let written = file.open(true, false).and_then(|file| {
            file.write(header.as_bytes(), None)?;
            file.write(value, None)?;
            file.sync()
        });
        let renamed = written.and_then(|()| self.0.rename(&temp_name, &self.0, name));
        if renamed.is_err() {
            let _ = self.0.remove_file(&temp_name);
        }
        renamed
    }

    /// Deleting a missing key succeeds.
    pub(crate) fn delete(&self, key: &str) -> Result<()> {
        self.check_writable()?;
        let (name, _) = locate(key);
        match self.0.remove_file(&name) {
            Err(ErrorCode::NoEntry) => Ok(()),
            removed => removed.and_then(|()| self.0.sync()),
        }
    }

    /// Runs `update` while no other update of `key` runs.
    pub(crate) fn locked<T>(&self, key: &str, update: impl FnOnce() -> Result<T>) -> Result<T> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((self.0.identity()?, key));
        let _guard = WRITE_LOCKS[hash as usize % WRITE_LOCKS.len()].lock();
        update()
    }

    /// Returns at most `count` keys in the order of their file names, after the name `after`. Also returns the last
    /// name if there are more.
    pub(crate) fn keys(&self, after: &str, count: usize) -> Result<(Vec<String>, Option<String>)> {
        let mut entries = DirStream::new(self.0.clone())?;
        let mut first = BTreeSet::new();
        let mut has_more = false;
        loop {
            let batch = entries.next_batch()?;
            if batch.is_empty() {
                break;
            }
            let names = batch.into_iter().map(|(name, _)| name);
            first.extend(names.filter(|name| !name.starts_with(TEMP_PREFIX) && name.as_str() > after));
            while first.len() > count {
                has_more = first.pop_last().is_some();
            }
        }
        let keys = first.iter().filter_map(|name| self.key_of(name).transpose()).collect::<Result<_>>()?;
        Ok((keys, first.pop_last().filter(|_| has_more)))
    }

    /// The key that a file holds; `None` if it has been deleted meanwhile, or is not one of the store's files.
    fn key_of(&self, name: &str) -> Result<Option<String>> {
        let decode = |encoded: &[u8]| percent_decode(encoded).decode_utf8().ok().map(|key| key.into_owned());
        if !name.starts_with(HASHED_PREFIX) {
            return Ok(decode(name.as_bytes()));
        }
        let Some(FileNode::File(file)) = self.find(name)? else { return Ok(None) };
        let start = super::read_prefix(&file.open(false, false)?, 3 * KEY_BYTES_MAX as u64 + 1)?;
        Ok(start.split(|byte| *byte == b'\n').next().and_then(decode))
    }
}

/// Returns the name of a key's file, and the header before its value.
fn locate(key: &str) -> (String, String) {
    let encoded = utf8_percent_encode(key, NON_ALPHANUMERIC).to_string();
    if (1..=NAME_BYTES_MAX).contains(&encoded.len()) {
        return (encoded, String::new());
    }
    (format!("{HASHED_PREFIX}{}", Digest::of(key.as_bytes()).to_hex()), encoded + "\n")
}

/// Removes the files of interrupted writes from all node-local stores.
fn remove_temporary_files(root: &Directory) -> Result<()> {
    for_each_name(root, &|name| {
        let Some(FileNode::Directory(store)) = root.look_up(name)? else { return Ok(()) };
        for_each_name(&store, &|name| {
            let id = name.strip_prefix(TEMP_PREFIX);
            if id.is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok()) {
                // A file that remains only takes space.
                let _ = store.remove_file(name);
            }
            Ok(())
        })
    })
}

fn for_each_name(directory: &Directory, visit: &dyn Fn(&str) -> Result<()>) -> Result<()> {
    let mut entries = DirStream::new(directory.clone())?;
    loop {
        let batch = entries.next_batch()?;
        if batch.is_empty() {
            return Ok(());
        }
        batch.iter().try_for_each(|(name, _)| visit(name))?;
    }
}

impl super::ContainerFs {
    pub(crate) fn has_node_stores(&self) -> bool {
        self.0.node_stores.is_some()
    }

    /// Opens a node-local store, which is created if missing. `name` has no slashes.
    pub(crate) fn node_bucket(&self, name: &str) -> Result<Bucket> {
        let mount = self.0.node_stores.as_ref().ok_or(ErrorCode::NoEntry)?;
        let FileNode::Directory(root) = mount.open_root()? else { return Err(ErrorCode::NotDirectory) };
        if !root.is_writable() {
            return Err(ErrorCode::ReadOnly);
        }
        let stores = Bucket(root.clone(), None);
        // Until the stores are measured, nothing in this process has written to them.
        stores.locked("", || {
            if !mount.quota().is_measured() {
                // An earlier process may have created a store without syncing it.
                root.sync()?;
                remove_temporary_files(&root)?;
                mount.quota().current().map_err(error_code)?;
            }
            Ok(())
        })?;
        // The suffix makes `.` and `..` ordinary names.
        let name = format!("{name}.store");
        // The lock prevents writes to a store whose creation is not durable yet.
        let store = stores.locked(&name, || {
            if let Some(store) = root.look_up(&name)? {
                return Ok(Some(store));
            }
            root.create_directory(&name, None)?;
            root.sync()?;
            root.look_up(&name)
        })?;
        let Some(FileNode::Directory(store)) = store else { return Err(ErrorCode::NotDirectory) };
        Ok(Bucket(store, None))
    }

    /// Opens the bucket in the directory at an absolute path, which is created if missing.
    pub(crate) fn bucket(&self, path: &str) -> Result<Bucket> {
        let found = resolve(&self.root_directory(), path.trim_matches('/'), true)?;
        match (found.node, found.entry) {
            (Some(FileNode::Directory(directory)), _) => Ok(Bucket(directory, found.credentials)),
            (None, Some((parent, name))) if parent.is_writable() => {
                if let Some(credentials) = &found.credentials {
                    credentials.check(parent.permissions(credentials)?, WRITE | SEARCH)?;
                }
                // A concurrent request may have created it.
                if let Err(error) = parent.create_directory(&name, found.credentials.as_deref())
                    && !matches!(error, ErrorCode::Exist)
                {
                    return Err(error);
                }
                parent.sync()?;
                match parent.look_up(&name)? {
                    Some(FileNode::Directory(directory)) => Ok(Bucket(directory, found.credentials)),
                    _ => Err(ErrorCode::NotDirectory),
                }
            }
            (None, _) => Err(ErrorCode::ReadOnly),
            _ => Err(ErrorCode::NotDirectory),
        }
    }
}
