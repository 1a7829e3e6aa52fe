//! Implements `wasi:filesystem` 0.3 on the descriptors of 0.2.
//!
//! A guest can have many calls in flight, so each reserves the memory of its arguments.

mod convert;

use coracle_util::budget;
use futures::{StreamExt as _, stream};
use wasmtime::component::{Access, Accessor, Linker, Resource, StreamReader};
use wasmtime_wasi::p2::bindings::filesystem::types as p2;
use wasmtime_wasi::p2::{DynOutputStream, FsResult};
use wasmtime_wasi::p3::bindings::filesystem::preopens;
use wasmtime_wasi::p3::bindings::filesystem::types::{
    self, Advice, Descriptor, DescriptorFlags, DescriptorStat, DescriptorType, DirectoryEntry, ErrorCode,
    MetadataHashValue, NewTimestamp, OpenFlags, PathFlags,
};
use wasmtime_wasi::p3::filesystem::{FilesystemError, FilesystemResult as Outcome};

use super::descriptor::{hash, times};
use super::node::Result;
use super::operations::{DirStream, FileDescription};
use super::path::BaseDirectory;
use super::sqlite_locks::SqliteLocks;
use super::{Files, HasFiles};
use crate::blocking::spawn_blocking;
use crate::p3::{Completion, ReadStream, read_bytes, read_items, write_bytes};

type Fd = Resource<Descriptor>;
type Store<T> = Accessor<T, HasFiles>;

pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    files: fn(&mut T) -> Files<'_>,
) -> wasmtime::Result<()> {
    preopens::add_to_linker::<T, HasFiles>(linker, files)?;
    types::add_to_linker::<T, HasFiles>(linker, files)
}

impl preopens::Host for Files<'_> {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Fd, String)>> {
        wasmtime_wasi::p2::bindings::filesystem::preopens::Host::get_directories(self)
    }
}

impl types::Host for Files<'_> {
    fn convert_error_code(&mut self, error: FilesystemError) -> wasmtime::Result<ErrorCode> {
        error.downcast()
    }
}

impl types::HostDescriptor for Files<'_> {
    fn drop(&mut self, fd: Fd) -> wasmtime::Result<()> {
        p2::HostDescriptor::drop(self, fd)
    }
}

impl<T> types::HostDescriptorWithStore<T> for HasFiles {
    fn read_via_stream(
        mut store: Access<'_, T, Self>,
        fd: Fd,
        offset: u64,
    ) -> wasmtime::Result<ReadStream<u8, ErrorCode>> {
        let mut files = store.get();
        let input = p2::HostDescriptor::read_via_stream(&mut files, fd, offset);
        let input = take(&mut files, input)?;
        read_bytes(store, input, convert::stream_error)
    }

    fn write_via_stream(
        mut store: Access<'_, T, Self>,
        fd: Fd,
        data: StreamReader<u8>,
        offset: u64,
    ) -> wasmtime::Result<Completion<ErrorCode>> {
        let output = p2::HostDescriptor::write_via_stream(&mut store.get(), fd, offset);
        write(store, data, output)
    }

    fn append_via_stream(
        mut store: Access<'_, T, Self>,
        fd: Fd,
        data: StreamReader<u8>,
    ) -> wasmtime::Result<Completion<ErrorCode>> {
        let output = p2::HostDescriptor::append_via_stream(&mut store.get(), fd);
        write(store, data, output)
    }

    fn read_directory(
        mut store: Access<'_, T, Self>,
        fd: Fd,
    ) -> wasmtime::Result<ReadStream<DirectoryEntry, ErrorCode>> {
        let files = store.get();
        let opened = files.directory(&fd).and_then(|base| Ok((base, files.acquire_permit()?)));
        let (base, permit) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                return read_items(store, stream::iter([Err(convert::error(error).downcast()?)]).boxed());
            }
        };
        let batches = stream::try_unfold(None, move |names| {
            let base = base.clone();
            let permit = permit.clone();
            async move {
                let batch = spawn_blocking(move || next_entries(&base, names)).await;
                let _permit = permit;
                batch.map_err(convert::error_code)
            }
        });
        read_items(store, batches.boxed())
    }

    /// Ignored, as in 0.2.
    async fn advise(store: &Store<T>, fd: Fd, _: u64, _: u64, _: Advice) -> Outcome<()> {
        match with(store, |files| files.description(&fd))? {
            FileDescription::File { .. } => Ok(()),
            FileDescription::Directory(_) => Err(ErrorCode::BadDescriptor.into()),
        }
    }

    async fn sync_data(store: &Store<T>, fd: Fd) -> Outcome<()> {
        on_descriptor(store, &fd, |opened| opened.sync()).await
    }

    async fn sync(store: &Store<T>, fd: Fd) -> Outcome<()> {
        on_descriptor(store, &fd, |opened| opened.sync()).await
    }

    async fn get_flags(store: &Store<T>, fd: Fd) -> Outcome<DescriptorFlags> {
        Ok(convert::granted_flags(with(store, |files| files.description(&fd))?.flags()))
    }

    async fn get_type(store: &Store<T>, fd: Fd) -> Outcome<DescriptorType> {
        Ok(convert::kind(with(store, |files| files.description(&fd))?.kind()))
    }

    async fn set_size(store: &Store<T>, fd: Fd, size: u64) -> Outcome<()> {
        let file = with(store, |files| files.writable(&fd))?;
        let locks = with(store, |files| Ok(files.sqlite_locks.clone()))?;
        on_descriptor(store, &fd, move |_| locks.hold_during(|| file.set_size(size))).await
    }

    async fn set_times(
        store: &Store<T>,
        fd: Fd,
        accessed: NewTimestamp,
        modified: NewTimestamp,
    ) -> Outcome<()> {
        let times = times(convert::timestamp(accessed), convert::timestamp(modified));
        on_descriptor(store, &fd, move |opened| opened.set_times(times?)).await
    }

    async fn stat(store: &Store<T>, fd: Fd) -> Outcome<DescriptorStat> {
        on_descriptor(store, &fd, |opened| opened.stat().map(convert::stat)).await
    }

    async fn metadata_hash(store: &Store<T>, fd: Fd) -> Outcome<MetadataHashValue> {
        on_descriptor(store, &fd, |opened| opened.identity().map(hash).map(convert::hash)).await
    }

    async fn is_same_object(store: &Store<T>, one: Fd, other: Fd) -> wasmtime::Result<bool> {
        Ok(Self::metadata_hash(store, one).await.map(|hash| (hash.lower, hash.upper))?
            == Self::metadata_hash(store, other).await.map(|hash| (hash.lower, hash.upper))?)
    }

    async fn create_directory_at(store: &Store<T>, fd: Fd, path: String) -> Outcome<()> {
        let locks = with(store, |files| Ok(files.sqlite_locks.clone()))?;
        let (base, permit) = with(store, |files| Ok((files.directory(&fd)?, files.permit(&fd)?)))?;
        Ok(locks.create_directory(base, path, permit).await.map_err(convert::error_code)?)
    }

    async fn stat_at(store: &Store<T>, fd: Fd, flags: PathFlags, path: String) -> Outcome<DescriptorStat> {
        in_directory(store, &fd, path.len(), move |base| {
            Ok(convert::stat(base.stat_at(&path, follows(flags))?.0))
        })
        .await
    }

    async fn metadata_hash_at(
        store: &Store<T>,
        fd: Fd,
        flags: PathFlags,
        path: String,
    ) -> Outcome<MetadataHashValue> {
        let identity =
            in_directory(store, &fd, path.len(), move |base| Ok(base.stat_at(&path, follows(flags))?.1));
        Ok(convert::hash(hash(identity.await?)))
    }

    async fn set_times_at(
        store: &Store<T>,
        fd: Fd,
        flags: PathFlags,
        path: String,
        accessed: NewTimestamp,
        modified: NewTimestamp,
    ) -> Outcome<()> {
        let times = times(convert::timestamp(accessed), convert::timestamp(modified));
        in_directory(store, &fd, path.len(), move |base| base.set_times_at(&path, follows(flags), times?))
            .await
    }

    async fn link_at(
        store: &Store<T>,
        fd: Fd,
        flags: PathFlags,
        old: String,
        new_fd: Fd,
        new: String,
    ) -> Outcome<()> {
        if follows(flags) {
            return Err(ErrorCode::Invalid.into());
        }
        let to = with(store, |files| files.directory(&new_fd))?;
        in_directory(store, &fd, old.len() + new.len(), move |from| from.link(&old, &to, &new)).await
    }

    async fn open_at(
        store: &Store<T>,
        fd: Fd,
        path_flags: PathFlags,
        path: String,
        open_flags: OpenFlags,
        flags: DescriptorFlags,
    ) -> Outcome<Fd> {
        let open_flags = convert::open_flags(open_flags);
        let flags = convert::requested_flags(flags);
        let permit = with(store, |files| Ok(files.acquire_permit()?))?;
        let opened = in_directory(store, &fd, path.len(), move |base| {
            let opened = base.open(&path, follows(path_flags), open_flags, flags)?;
            Ok((opened, SqliteLocks::database_path(&base, &path, follows(path_flags))))
        });
        let (opened, database_path) = opened.await?;
        with(store, |files| files.push_opened(opened, permit, database_path))
    }

    async fn readlink_at(store: &Store<T>, fd: Fd, path: String) -> Outcome<String> {
        in_directory(store, &fd, path.len(), move |base| base.read_link(&path)).await
    }

    async fn remove_directory_at(store: &Store<T>, fd: Fd, path: String) -> Outcome<()> {
        if with(store, |files| Ok(files.sqlite_locks.unlock(&files.directory(&fd)?, &path)))? {
            return Ok(());
        }
        in_directory(store, &fd, path.len(), move |base| base.remove_directory(&path)).await
    }

    async fn rename_at(store: &Store<T>, fd: Fd, old: String, new_fd: Fd, new: String) -> Outcome<()> {
        let to = with(store, |files| files.directory(&new_fd))?;
        in_directory(store, &fd, old.len() + new.len(), move |from| from.rename(&old, &to, &new)).await
    }

    async fn symlink_at(store: &Store<T>, fd: Fd, target: String, path: String) -> Outcome<()> {
        in_directory(store, &fd, target.len() + path.len(), move |base| base.create_link(&target, &path))
            .await
    }

    async fn unlink_file_at(store: &Store<T>, fd: Fd, path: String) -> Outcome<()> {
        let locks = with(store, |files| Ok(files.sqlite_locks.clone()))?;
        in_directory(store, &fd, path.len(), move |base| locks.remove_file(&base, &path)).await
    }
}

fn with<T, R>(store: &Store<T>, lookup: impl FnOnce(&mut Files<'_>) -> FsResult<R>) -> Outcome<R> {
    store.with(|mut store| lookup(&mut store.get())).map_err(convert::error)
}

/// Runs an operation on the blocking pool. Its permit keeps the file charged if the guest closes it meanwhile.
async fn on_descriptor<T, R: Send + 'static>(
    store: &Store<T>,
    fd: &Fd,
    operation: impl FnOnce(FileDescription) -> Result<R> + Send + 'static,
) -> Outcome<R> {
    let (opened, _permit) = with(store, |files| Ok((files.description(fd)?, files.permit(fd)?)))?;
    Ok(spawn_blocking(move || operation(opened)).await.map_err(convert::error_code)?)
}

/// Runs an operation whose paths have `path_bytes` on the blocking pool.
async fn in_directory<T, R: Send + 'static>(
    store: &Store<T>,
    fd: &Fd,
    path_bytes: usize,
    operation: impl FnOnce(BaseDirectory) -> Result<R> + Send + 'static,
) -> Outcome<R> {
    let (base, permit) = with(store, |files| Ok((files.directory(fd)?, files.permit(fd)?)))?;
    let memory = permit.budget().reserve(budget::Resource::Memory, path_bytes as u64);
    let memory = memory.map_err(|_| ErrorCode::InsufficientMemory)?;
    let (result, _held) = spawn_blocking(move || (operation(base), (permit, memory))).await;
    Ok(result.map_err(convert::error_code)?)
}

/// Takes a stream that 0.2 has opened out of the table.
fn take<S: 'static>(
    files: &mut Files<'_>,
    opened: FsResult<Resource<S>>,
) -> wasmtime::Result<std::result::Result<S, ErrorCode>> {
    Ok(match opened {
        Ok(stream) => Ok(files.table.delete(stream)?),
        Err(error) => Err(convert::error(error).downcast()?),
    })
}

fn write<T>(
    mut store: Access<'_, T, HasFiles>,
    data: StreamReader<u8>,
    output: FsResult<Resource<DynOutputStream>>,
) -> wasmtime::Result<Completion<ErrorCode>> {
    let output = take(&mut store.get(), output)?;
    write_bytes(store, data, output, convert::stream_error)
}

/// Lists the next entries of a directory, and returns them with the position.
fn next_entries(
    base: &BaseDirectory,
    names: Option<DirStream>,
) -> Result<Option<(Vec<DirectoryEntry>, Option<DirStream>)>> {
    let mut names = names.map_or_else(|| base.list(), Ok)?;
    let entry = |(name, kind)| DirectoryEntry { type_: convert::kind(kind), name };
    let batch: Vec<_> = names.next_batch()?.into_iter().map(entry).collect();
    Ok((!batch.is_empty()).then_some((batch, Some(names))))
}

fn follows(flags: PathFlags) -> bool {
    flags.contains(PathFlags::SYMLINK_FOLLOW)
}
