//! The regular files of a tree. Their content is in memory, in the image, or in a file that the tree owns.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;
use std::{fs, io};

use coracle_file_broker::{self as broker, Direction, Location, Open};
use parking_lot::Mutex;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::chunks::Chunks;
use super::host::{self, error_code};
use super::node::{FileId, NewTimes, Result, stat, stat_of};
use super::permissions::Permissions;
use super::system::read_nowait;
use super::tree::{Tree, image_permissions};

/// Largest write performed inline, without switching threads.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// Largest file that is opened or removed inline. Freeing its blocks takes time.
const INLINE_FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct File {
    pub(super) tree: Arc<Tree>,
    inode: u64,
    pub(super) inner: Mutex<Inner>,
}

pub(super) struct Inner {
    content: Content,
    /// `None` until the image file's permissions are first needed.
    permissions: Option<Permissions>,
    pub(super) links: u64,
    /// Number of open handles. The backing host file is closed when it drops to zero.
    open_count: usize,
}

pub(super) enum Content {
    Stored {
        path: PathBuf,
        /// `false` for an image file, which is never written.
        is_owned: bool,
        open: Option<Arc<fs::File>>,
        /// The size in bytes, if known. It saves a system call per write.
        size: Option<u64>,
    },
    Memory {
        bytes: Chunks,
        modified: SystemTime,
    },
}

impl File {
    pub(super) fn new(tree: &Arc<Tree>, content: Content, permissions: Option<Permissions>) -> Arc<Self> {
        let inner = Inner { content, permissions, links: 1, open_count: 0 };
        Arc::new(Self { tree: Arc::clone(tree), inode: tree.allocate_inode(), inner: Mutex::new(inner) })
    }

    pub(super) fn identity(&self) -> FileId {
        (self.tree.device, self.inode)
    }

    pub(super) fn stat(&self) -> Result<DescriptorStat> {
        let inner = self.inner.lock();
        let data = match &inner.content {
            Content::Memory { bytes, modified } => {
                let bytes = bytes.len() as u64;
                return Ok(stat(DescriptorType::RegularFile, inner.links, bytes, Some(*modified)));
            }
            Content::Stored { open: Some(file), .. } => file.metadata()?,
            Content::Stored { path, .. } => broker::metadata(path)?,
        };
        Ok(DescriptorStat { link_count: inner.links, ..stat_of(&data) })
    }

    pub(super) fn permissions(&self) -> Result<Permissions> {
        self.inner.lock().permissions(self.tree.owner)
    }

    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        let mut inner = self.inner.lock();
        let permissions = inner.permissions(self.tree.owner)?;
        inner.permissions = Some(Permissions { mode, ..permissions });
        Ok(())
    }

    pub(super) fn open(self: &Arc<Self>, write: bool, truncate: bool) -> Result<OpenFile> {
        let mut inner = self.inner.lock();
        if write || truncate {
            inner.copy_up(&self.tree, !truncate)?;
        }
        if truncate {
            inner.resize(&self.tree, 0)?;
        }
        inner.file()?;
        inner.open_count += 1;
        drop(inner);
        Ok(OpenFile(Arc::clone(self)))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        if matches!(inner.content, Content::Stored { is_owned: false, .. }) {
            return;
        }
        let bytes = inner.bytes().unwrap_or(0);
        if let Content::Stored { path, .. } = &inner.content {
            self.tree.remove_stored(path);
        }
        self.tree.quota.release(bytes);
    }
}

impl Inner {
    fn permissions(&mut self, owner: (u32, u32)) -> Result<Permissions> {
        match (self.permissions, &self.content) {
            (None, Content::Stored { path, .. }) => {
                Ok(*self.permissions.insert(image_permissions(path, owner)?))
            }
            (known, _) => Ok(known.unwrap_or(Permissions::root_owned(0o644))),
        }
    }

    /// Returns the backing host file, opening it if needed; `None` for in-memory content.
    fn file(&mut self) -> Result<Option<Arc<fs::File>>> {
        let Content::Stored { path, is_owned, open, .. } = &mut self.content else { return Ok(None) };
        if open.is_none() {
            let how = Open::File(if *is_owned { Direction::ReadWrite } else { Direction::Read });
            *open = Some(Arc::new(broker::open(Location::Trusted(path), how).map_err(error_code)?));
        }
        Ok(open.clone())
    }

    fn bytes(&self) -> Result<u64> {
        Ok(match &self.content {
            Content::Memory { bytes, .. } => bytes.len() as u64,
            Content::Stored { size: Some(size), .. } => *size,
            Content::Stored { open: Some(file), .. } => file.metadata()?.len(),
            Content::Stored { path, .. } => broker::metadata(path)?.len(),
        })
    }

    fn remember_size(&mut self, bytes: Option<u64>) {
        if let Content::Stored { size, .. } = &mut self.content {
            *size = bytes;
        }
    }

    /// Whether opening, truncating and removing the file need neither a copy nor much disk I/O.
    pub(super) fn is_small_and_owned(&self) -> bool {
        match &self.content {
            Content::Memory { bytes, .. } => bytes.len() as u64 <= INLINE_FILE_BYTES_MAX,
            Content::Stored { is_owned, size, .. } => {
                *is_owned && size.is_some_and(|size| size <= INLINE_FILE_BYTES_MAX)
            }
        }
    }

    /// Copies an image file up before its first write, with its data if `keep_content`.
    fn copy_up(&mut self, tree: &Tree, keep_content: bool) -> Result<()> {
        if !matches!(self.content, Content::Stored { is_owned: false, .. }) {
            return Ok(());
        }
        let permissions = Some(self.permissions(tree.owner)?);
        let mut copy = Self {
            content: tree.new_content()?,
            permissions,
            links: self.links,
            open_count: self.open_count,
        };
        if keep_content && let (Some(from), Some(to)) = (self.file()?, copy.file()?) {
            let bytes = self.bytes()?;
            let admitted = tree.quota.check_disk(&to, bytes).and_then(|()| tree.quota.charge(bytes));
            let copied = admitted.and_then(|()| {
                let mut from = &*from;
                io::Seek::rewind(&mut from)?;
                let copied = io::copy(&mut from, &mut &*to);
                copied.map(drop).map_err(|error| {
                    tree.quota.release(bytes);
                    error.into()
                })
            });
            if let (Err(error), Content::Stored { path, .. }) = (copied, &copy.content) {
                tree.remove_stored(path);
                return Err(error);
            }
            copy.remember_size(None);
        }
        *self = copy;
        Ok(())
    }

    fn write(&mut self, data: &[u8], offset: u64) -> Result<()> {
        if let Content::Memory { bytes, modified } = &mut self.content {
            *modified = SystemTime::now();
            return bytes.write(data, usize::try_from(offset)?).map_err(|_| ErrorCode::InsufficientMemory);
        }
        self.file()?.map_or(Ok(()), |file| Ok(file.write_all_at(data, offset)?))
    }

    /// Truncates or extends the file.
    fn resize(&mut self, tree: &Tree, size: u64) -> Result<()> {
        let before = self.bytes()?;
        tree.quota.charge(size.saturating_sub(before))?;
        let resized = match &mut self.content {
            Content::Memory { bytes, modified } => {
                *modified = SystemTime::now();
                let size = usize::try_from(size).map_err(ErrorCode::from);
                size.and_then(|size| bytes.resize(size).map_err(|_| ErrorCode::InsufficientMemory))
            }
            Content::Stored { .. } => match self.file()? {
                Some(file) => file.set_len(size).map_err(ErrorCode::from),
                None => Ok(()),
            },
        };
        self.remember_size(resized.is_ok().then_some(size));
        match resized {
            Ok(()) => tree.quota.release(before.saturating_sub(size)),
            Err(_) => tree.quota.release(size.saturating_sub(before)),
        }
        resized
    }
}

/// An open file, which stays usable after being unlinked.
pub struct OpenFile(Arc<File>);

impl OpenFile {
    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let mut inner = self.0.inner.lock();
        if let Content::Memory { bytes, .. } = &inner.content {
            return Ok(bytes.read(buffer, usize::try_from(offset).unwrap_or(usize::MAX)));
        }
        let file = inner.file()?;
        drop(inner);
        file.map_or(Ok(0), |file| Ok(file.read_at(buffer, offset)?))
    }

    pub(super) fn try_read(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        let inner = self.0.inner.try_lock()?;
        match &inner.content {
            Content::Memory { .. } => {
                drop(inner);
                self.read(buffer, offset).ok()
            }
            Content::Stored { open, .. } => read_nowait(open.as_ref()?, buffer, offset),
        }
    }

    pub(super) fn try_write(&self, data: &[u8], offset: Option<u64>) -> Option<Result<()>> {
        if data.len() > INLINE_BYTES_MAX {
            return None;
        }
        self.0.tree.run_inline(|| Some(self.write_to(&mut *self.0.inner.try_lock()?, data, offset)))
    }

    pub(super) fn write(&self, data: &[u8], offset: Option<u64>) -> Result<()> {
        self.write_to(&mut self.0.inner.lock(), data, offset)
    }

    fn write_to(&self, inner: &mut Inner, data: &[u8], offset: Option<u64>) -> Result<()> {
        let tree = &self.0.tree;
        let before = inner.bytes()?;
        let offset = offset.unwrap_or(before);
        offset.checked_add(data.len() as u64).ok_or(ErrorCode::FileTooLarge)?;

        // As on a full disk, the part that fits is written.
        let room = before.saturating_add(tree.quota.available()).saturating_sub(offset);
        if room < data.len() as u64 {
            if room > 0 {
                self.write_within_limit(inner, &data[..room as usize], offset, before)?;
            }
            return Err(ErrorCode::InsufficientSpace);
        }
        self.write_within_limit(inner, data, offset, before)
    }

    /// `before` is the size of the file.
    fn write_within_limit(&self, inner: &mut Inner, data: &[u8], offset: u64, before: u64) -> Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let tree = &self.0.tree;
        if let Some(file) = inner.file()? {
            tree.quota.check_disk(&file, data.len() as u64)?;
        }
        let end = before.max(offset + data.len() as u64);
        tree.quota.charge(end - before)?;
        let written = inner.write(data, offset);
        inner.remember_size(written.is_ok().then_some(end));
        if written.is_err() {
            let kept = inner.bytes().unwrap_or(end).clamp(before, end);
            tree.quota.release(end - kept);
        }
        written
    }

    pub(super) fn set_size(&self, bytes: u64) -> Result<()> {
        self.0.inner.lock().resize(&self.0.tree, bytes)
    }

    pub(super) fn set_times(&self, times: NewTimes) -> Result<()> {
        let mut inner = self.0.inner.lock();
        if let Content::Memory { modified, .. } = &mut inner.content {
            *modified = times.1.unwrap_or(*modified);
        }
        match inner.file()? {
            Some(file) => host::set_times(&file, times),
            None => Ok(()),
        }
    }

    pub(super) fn stat(&self) -> Result<DescriptorStat> {
        self.0.stat()
    }

    pub(super) fn identity(&self) -> FileId {
        self.0.identity()
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.open_count -= 1;
        if inner.open_count == 0
            && let Content::Stored { open, .. } = &mut inner.content
        {
            open.take();
        }
    }
}
