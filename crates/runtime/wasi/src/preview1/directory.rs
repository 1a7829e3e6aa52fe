//! Preopens and `fd_readdir`.

use std::collections::VecDeque;

use wasmtime_wasi::p2::bindings::filesystem::types::DescriptorType;

use super::abi::{Errno, Filetype, dirent};
use super::descriptors::Descriptor;
use super::io::blocking;
use super::{Call, Result};
use crate::files::{BaseDirectory, DirStream, guest_file_id};

/// `preopentype` of a directory.
const PREOPENED_DIRECTORY: u32 = 0;
/// `preopentype` reported for a socket. The spec defines none; libraries skip what is not a directory.
const PREOPENED_SOCKET: u32 = 1;

/// Describes a preopen. Listening sockets come before the root and must not return `EBADF`, which ends a
/// guest's scan for preopens.
pub(super) fn fd_prestat_get(call: &mut Call<'_>, fd: u32, stat: u32) -> Result<()> {
    let (kind, length) = match call.descriptors().get(fd)? {
        Descriptor::Directory(directory) => {
            (PREOPENED_DIRECTORY, directory.preopened_as.ok_or(Errno::Badf)?.len() as u32)
        }
        Descriptor::Listening(_) => (PREOPENED_SOCKET, 0),
        _ => return Err(Errno::Badf.into()),
    };
    call.memory.write_u32(stat, kind)?;
    call.memory.write_u32(stat.wrapping_add(4), length)
}

pub(super) fn fd_prestat_dir_name(call: &mut Call<'_>, fd: u32, path: u32, length: u32) -> Result<()> {
    let Descriptor::Directory(directory) = call.descriptors().get(fd)? else {
        return Err(Errno::Notdir.into());
    };
    let name = directory.preopened_as.ok_or(Errno::Notdir)?;
    if name.len() > length as usize {
        return Err(Errno::Nametoolong.into());
    }
    call.memory.write(path, name.as_bytes())
}

/// The state of `fd_readdir`. Holds one batch of entries; seeking back before it restarts the listing.
pub(super) struct Listing {
    names: DirStream,
    /// The current batch, which starts at index `first`.
    fetched: VecDeque<Entry>,
    first: u64,
    is_exhausted: bool,
}

struct Entry {
    name: String,
    kind: Filetype,
    inode: u64,
}

impl Listing {
    fn new(base: &BaseDirectory) -> crate::files::FileResult<Self> {
        let inode = guest_file_id(base.identity()?).0;
        let entry = |name: &str| Entry { name: name.to_owned(), kind: Filetype::Directory, inode };
        let fetched = [entry("."), entry("..")].into();
        Ok(Self { names: base.list()?, fetched, first: 0, is_exhausted: false })
    }

    /// Fetches batches until the entry at `cookie` is buffered or the directory ends.
    fn advance_to(&mut self, base: &BaseDirectory, cookie: u64) -> crate::files::FileResult<()> {
        while !self.is_exhausted && cookie >= self.first + self.fetched.len() as u64 {
            // Earlier entries have been consumed.
            self.first += self.fetched.len() as u64;
            self.fetched.clear();
            let names = self.names.next_batch()?;
            self.is_exhausted = names.is_empty();
            // An entry may have been deleted meanwhile.
            let entry = |(name, kind): (String, DescriptorType)| {
                let inode = base.identity_of(&name).map_or(0, |identity| guest_file_id(identity).0);
                Entry { name, kind: kind.into(), inode }
            };
            self.fetched.extend(names.into_iter().map(entry));
        }
        Ok(())
    }

    /// Encodes entries from `cookie` on, until there are at least `bytes_min` bytes or none are left. Also
    /// returns the next cookie.
    fn read(
        &mut self,
        base: &BaseDirectory,
        mut cookie: u64,
        bytes_min: usize,
    ) -> crate::files::FileResult<(Vec<u8>, u64)> {
        let mut bytes = Vec::new();
        while bytes.len() < bytes_min {
            self.advance_to(base, cookie)?;
            let index = usize::try_from(cookie - self.first)?;
            let Some(entry) = self.fetched.get(index) else { break };
            cookie += 1;
            bytes.extend_from_slice(&dirent(cookie, entry.inode, entry.name.len() as u32, entry.kind));
            bytes.extend_from_slice(entry.name.as_bytes());
        }
        Ok((bytes, cookie))
    }
}

/// Bytes of a directory that are read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Fills a buffer with entries from `cookie` on. The last may be truncated, since a buffer that is not full
/// signals the end of the directory.
pub(super) async fn fd_readdir(
    call: &mut Call<'_>,
    fd: u32,
    buffer: u32,
    length: u32,
    cookie: u64,
    used: u32,
) -> Result<()> {
    let out = call.memory.get_mut(buffer, length)?;
    let Descriptor::Directory(directory) = call.guest.state().descriptors.get_mut(fd)? else {
        return Err(Errno::Badf.into());
    };
    // Rewinding rereads the directory.
    let mut listing = directory.listing.take().filter(|listing| cookie > 0 && listing.first <= cookie);
    let mut filled = 0;
    let mut number = cookie;
    while filled < out.len() {
        let base = directory.base.clone();
        let previous = listing.take();
        let remaining = out.len() - filled;
        let (next, bytes, after) = blocking(move || {
            let mut listing = previous.map_or_else(|| Listing::new(&base), Ok)?;
            let (bytes, after) = listing.read(&base, number, remaining.min(CHUNK_BYTES))?;
            Ok((listing, bytes, after))
        })
        .await?;
        listing = Some(next);
        number = after;
        let count = bytes.len().min(remaining);
        out[filled..filled + count].copy_from_slice(&bytes[..count]);
        filled += count;
        if bytes.is_empty() {
            break;
        }
    }
    directory.listing = listing;
    call.memory.write_u32(used, u32::try_from(filled).map_err(|_| Errno::Overflow)?)
}
