//! Implements `wasi:filesystem` descriptors on a container's file system.

use std::time::{Duration, SystemTime};
use std::vec;

use wasmtime::component::Resource;
use wasmtime_wasi::cli::WasiCliCtxView;
use wasmtime_wasi::p2::bindings::cli::{stderr::Host as _, stdin::Host as _, stdout::Host as _};
use wasmtime_wasi::p2::bindings::filesystem::preopens;
use wasmtime_wasi::p2::bindings::filesystem::types::{
    Advice, Descriptor, DescriptorFlags, DescriptorStat, DescriptorType, DirectoryEntry,
    DirectoryEntryStream, ErrorCode, Filesize, Host, HostDescriptor, HostDirectoryEntryStream,
    MetadataHashValue, NewTimestamp, OpenFlags, PathFlags,
};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, FsError, FsResult, IoError};

use super::Files;
use super::device::StandardStream;
use super::node::{FileId, NewTimes, OpenFile, Result};
use super::operations::{self, DirStream, FileDescription};
use super::path::BaseDirectory;
use super::permit::OpenPermit;
use super::sqlite_locks::SqliteLocks;
use super::stream::{self, Reader, Writer};
use crate::blocking::spawn_blocking;
use crate::handles::{retag, retag_owned};

/// The resource table entry behind a guest's descriptor.
struct DescriptorEntry {
    description: FileDescription,
    permit: OpenPermit,
}

impl Files<'_> {
    pub(super) fn description(&self, fd: &Resource<Descriptor>) -> FsResult<FileDescription> {
        Ok(self.table.get(&retag::<_, DescriptorEntry>(fd))?.description.clone())
    }

    pub(super) fn directory(&self, fd: &Resource<Descriptor>) -> FsResult<BaseDirectory> {
        match self.description(fd)? {
            FileDescription::Directory(base) => Ok(base),
            FileDescription::File { .. } => Err(ErrorCode::NotDirectory.into()),
        }
    }

    pub(super) fn readable(&self, fd: &Resource<Descriptor>) -> FsResult<OpenFile> {
        match self.description(fd)? {
            FileDescription::File { file, read: true, .. } => Ok(file),
            FileDescription::File { .. } => Err(ErrorCode::BadDescriptor.into()),
            FileDescription::Directory(_) => Err(ErrorCode::IsDirectory.into()),
        }
    }

    pub(super) fn writable(&self, fd: &Resource<Descriptor>) -> FsResult<OpenFile> {
        match self.description(fd)? {
            FileDescription::File { file, write: true, .. } => Ok(file),
            FileDescription::File { .. } | FileDescription::Directory(_) => {
                Err(ErrorCode::BadDescriptor.into())
            }
        }
    }

    fn cli(&mut self) -> WasiCliCtxView<'_> {
        WasiCliCtxView { ctx: self.cli, table: self.table }
    }

    /// Opens stdout or stderr as an output stream.
    fn output(&mut self, standard: StandardStream) -> FsResult<Resource<DynOutputStream>> {
        let stream = match standard {
            StandardStream::Input => return Err(ErrorCode::BadDescriptor.into()),
            StandardStream::Output => self.cli().get_stdout(),
            StandardStream::Error => self.cli().get_stderr(),
        };
        stream.map_err(FsError::trap)
    }

    pub(super) fn permit(&self, fd: &Resource<Descriptor>) -> FsResult<OpenPermit> {
        Ok(self.table.get(&retag::<_, DescriptorEntry>(fd))?.permit.clone())
    }

    pub(super) fn acquire_permit(&self) -> Result<OpenPermit> {
        let root = self.root.ok_or(ErrorCode::BadDescriptor)?;
        root.open_file_permit().ok_or(ErrorCode::InsufficientMemory)
    }

    pub(super) fn push_opened(
        &mut self,
        opened: FileDescription,
        permit: OpenPermit,
        database_path: Option<String>,
    ) -> FsResult<Resource<Descriptor>> {
        let Some(path) = database_path else { return self.push_descriptor(opened, permit) };
        let fd = self.push_descriptor(opened.clone(), permit.clone())?;
        self.sqlite_locks.register(fd.rep(), path, opened, permit);
        Ok(fd)
    }

    fn push_descriptor(
        &mut self,
        description: FileDescription,
        permit: OpenPermit,
    ) -> FsResult<Resource<Descriptor>> {
        Ok(retag_owned(&self.table.push(DescriptorEntry { description, permit })?))
    }
}

impl FileDescription {
    pub(super) fn flags(&self) -> DescriptorFlags {
        match self {
            Self::Directory(base) => {
                DescriptorFlags::READ
                    | flag_if(base.directory.is_writable(), DescriptorFlags::MUTATE_DIRECTORY)
            }
            Self::File { read, write, .. } => {
                flag_if(*read, DescriptorFlags::READ) | flag_if(*write, DescriptorFlags::WRITE)
            }
        }
    }

    pub(super) fn kind(&self) -> DescriptorType {
        match self {
            Self::Directory(_) => DescriptorType::Directory,
            Self::File { file, .. } => file.kind(),
        }
    }
}

/// Runs disk I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(operation: impl FnOnce() -> Result<T> + Send + 'static) -> FsResult<T> {
    Ok(spawn_blocking(operation).await?)
}

impl preopens::Host for Files<'_> {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        let Some(root) = self.root else { return Ok(Vec::new()) };
        let description = FileDescription::Directory(root.root_directory());
        let permit = self.acquire_permit()?;
        Ok(vec![(retag_owned(&self.table.push(DescriptorEntry { description, permit })?), "/".to_owned())])
    }
}

impl Host for Files<'_> {
    fn convert_error_code(&mut self, error: FsError) -> wasmtime::Result<ErrorCode> {
        error.downcast()
    }

    fn filesystem_error_code(&mut self, error: Resource<IoError>) -> wasmtime::Result<Option<ErrorCode>> {
        Ok(self.table.get(&error)?.downcast_ref::<ErrorCode>().copied())
    }
}

impl HostDescriptor for Files<'_> {
    /// Ignored: advice changes no result, and caching is left to the host.
    async fn advise(
        &mut self,
        fd: Resource<Descriptor>,
        _: Filesize,
        _: Filesize,
        _: Advice,
    ) -> FsResult<()> {
        match self.description(&fd)? {
            FileDescription::File { .. } => Ok(()),
            FileDescription::Directory(_) => Err(ErrorCode::BadDescriptor.into()),
        }
    }

    async fn sync_data(&mut self, fd: Resource<Descriptor>) -> FsResult<()> {
        self.sync(fd).await
    }

    async fn get_flags(&mut self, fd: Resource<Descriptor>) -> FsResult<DescriptorFlags> {
        Ok(self.description(&fd)?.flags())
    }

    async fn get_type(&mut self, fd: Resource<Descriptor>) -> FsResult<DescriptorType> {
        Ok(self.description(&fd)?.kind())
    }

    async fn set_size(&mut self, fd: Resource<Descriptor>, size: Filesize) -> FsResult<()> {
        let file = self.writable(&fd)?;
        let locks = self.sqlite_locks.clone();
        blocking(move || locks.hold_during(|| file.set_size(size))).await
    }

    async fn set_times(
        &mut self,
        fd: Resource<Descriptor>,
        accessed: NewTimestamp,
        modified: NewTimestamp,
    ) -> FsResult<()> {
        let opened = self.description(&fd)?;
        let times = times(accessed, modified)?;
        blocking(move || opened.set_times(times)).await
    }

    async fn read(
        &mut self,
        fd: Resource<Descriptor>,
        length: Filesize,
        offset: Filesize,
    ) -> FsResult<(Vec<u8>, bool)> {
        let file = self.readable(&fd)?;
        let size = usize::try_from(length).unwrap_or(usize::MAX);
        let bytes = match (file.host_device(), stream::try_read(&file, offset, size)) {
            (Some(device), _) => device.read(size.min(stream::CHUNK_BYTES)).await?,
            (None, Some(bytes)) => bytes,
            (None, None) => blocking(move || stream::read(&file, offset, size)).await?,
        };
        let is_eof = bytes.is_empty() && length > 0;
        Ok((bytes.into(), is_eof))
    }

    async fn write(
        &mut self,
        fd: Resource<Descriptor>,
        bytes: Vec<u8>,
        offset: Filesize,
    ) -> FsResult<Filesize> {
        let file = self.writable(&fd)?;
        let length = bytes.len() as Filesize;
        let bytes = self.permit(&fd)?.charge(bytes.into())?;
        if let Some(standard) = file.standard_stream() {
            let stream = self.output(standard)?;
            let mut stream = self.table.delete(stream)?;
            let written = stream.blocking_write_and_flush(bytes).await;
            return written.map(|()| length).map_err(|_| ErrorCode::Io.into());
        }
        if let Some(device) = file.host_device() {
            return Ok(device.write(bytes).await.map(|()| length)?);
        }
        let locks = self.sqlite_locks.clone();
        match file.try_write(&bytes, Some(offset)) {
            Some(written) => written?,
            None => blocking(move || locks.hold_during(|| file.write(&bytes, Some(offset)))).await?,
        }
        Ok(length)
    }

    async fn read_directory(&mut self, fd: Resource<Descriptor>) -> FsResult<Resource<DirectoryEntryStream>> {
        let base = self.directory(&fd)?;
        let permit = self.acquire_permit()?;
        let names = blocking(move || base.list()).await?;
        let listing = Listing { names: Some(names), fetched: Vec::new().into_iter(), _permit: permit };
        Ok(retag_owned(&self.table.push(listing)?))
    }

    async fn sync(&mut self, fd: Resource<Descriptor>) -> FsResult<()> {
        let opened = self.description(&fd)?;
        blocking(move || opened.sync()).await
    }

    async fn create_directory_at(&mut self, fd: Resource<Descriptor>, path: String) -> FsResult<()> {
        let base = self.directory(&fd)?;
        let permit = self.permit(&fd)?;
        Ok(self.sqlite_locks.create_directory(base, path, permit).await?)
    }

    async fn stat(&mut self, fd: Resource<Descriptor>) -> FsResult<DescriptorStat> {
        let opened = self.description(&fd)?;
        blocking(move || opened.stat()).await
    }

    async fn stat_at(
        &mut self,
        fd: Resource<Descriptor>,
        flags: PathFlags,
        path: String,
    ) -> FsResult<DescriptorStat> {
        let base = self.directory(&fd)?;
        Ok(base.run_at(path, move |base, path| base.stat_at(path, follows(flags))).await?.0)
    }

    async fn set_times_at(
        &mut self,
        fd: Resource<Descriptor>,
        flags: PathFlags,
        path: String,
        accessed: NewTimestamp,
        modified: NewTimestamp,
    ) -> FsResult<()> {
        let base = self.directory(&fd)?;
        let times = times(accessed, modified)?;
        blocking(move || base.set_times_at(&path, follows(flags), times)).await
    }

    async fn link_at(
        &mut self,
        fd: Resource<Descriptor>,
        flags: PathFlags,
        old_path: String,
        new_fd: Resource<Descriptor>,
        new_path: String,
    ) -> FsResult<()> {
        if follows(flags) {
            return Err(ErrorCode::Invalid.into());
        }
        let from = self.directory(&fd)?;
        let to = self.directory(&new_fd)?;
        blocking(move || from.link(&old_path, &to, &new_path)).await
    }

    async fn open_at(
        &mut self,
        fd: Resource<Descriptor>,
        path_flags: PathFlags,
        path: String,
        open_flags: OpenFlags,
        flags: DescriptorFlags,
    ) -> FsResult<Resource<Descriptor>> {
        let base = self.directory(&fd)?;
        let permit = self.acquire_permit()?;
        let database_path = SqliteLocks::database_path(&base, &path, follows(path_flags));
        let opened = base
            .run_at(path, move |base, path| base.open(path, follows(path_flags), open_flags, flags))
            .await?;
        self.push_opened(opened, permit, database_path)
    }

    fn drop(&mut self, fd: Resource<Descriptor>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, DescriptorEntry>(&fd))?;
        self.sqlite_locks.unregister(fd.rep());
        Ok(())
    }

    async fn readlink_at(&mut self, fd: Resource<Descriptor>, path: String) -> FsResult<String> {
        let base = self.directory(&fd)?;
        blocking(move || base.read_link(&path)).await
    }

    async fn remove_directory_at(&mut self, fd: Resource<Descriptor>, path: String) -> FsResult<()> {
        let base = self.directory(&fd)?;
        if self.sqlite_locks.unlock(&base, &path) {
            return Ok(());
        }
        blocking(move || base.remove_directory(&path)).await
    }

    async fn rename_at(
        &mut self,
        fd: Resource<Descriptor>,
        old_path: String,
        new_fd: Resource<Descriptor>,
        new_path: String,
    ) -> FsResult<()> {
        let from = self.directory(&fd)?;
        let to = self.directory(&new_fd)?;
        blocking(move || from.rename(&old_path, &to, &new_path)).await
    }

    async fn symlink_at(&mut self, fd: Resource<Descriptor>, target: String, path: String) -> FsResult<()> {
        let base = self.directory(&fd)?;
        blocking(move || base.create_link(&target, &path)).await
    }

    async fn unlink_file_at(&mut self, fd: Resource<Descriptor>, path: String) -> FsResult<()> {
        let base = self.directory(&fd)?;
        let locks = self.sqlite_locks.clone();
        Ok(base.run_at(path, move |base, path| locks.remove_file(base, path)).await?)
    }

    fn read_via_stream(
        &mut self,
        fd: Resource<Descriptor>,
        offset: Filesize,
    ) -> FsResult<Resource<DynInputStream>> {
        let file = self.readable(&fd)?;
        if file.standard_stream().is_some() {
            return self.cli().get_stdin().map_err(FsError::trap);
        }
        let reader: DynInputStream = Box::new(Reader::new(file, offset, Some(self.permit(&fd)?)));
        Ok(self.table.push(reader)?)
    }

    fn write_via_stream(
        &mut self,
        fd: Resource<Descriptor>,
        offset: Filesize,
    ) -> FsResult<Resource<DynOutputStream>> {
        let file = self.writable(&fd)?;
        if let Some(standard) = file.standard_stream() {
            return self.output(standard);
        }
        let writer: DynOutputStream =
            Box::new(Writer::new(file, Some(offset), self.permit(&fd)?).holding(self.sqlite_locks.clone()));
        Ok(self.table.push(writer)?)
    }

    fn append_via_stream(&mut self, fd: Resource<Descriptor>) -> FsResult<Resource<DynOutputStream>> {
        let file = self.writable(&fd)?;
        if let Some(standard) = file.standard_stream() {
            return self.output(standard);
        }
        let writer: DynOutputStream = Box::new(Writer::new(file, None, self.permit(&fd)?));
        Ok(self.table.push(writer)?)
    }

    async fn is_same_object(
        &mut self,
        one: Resource<Descriptor>,
        other: Resource<Descriptor>,
    ) -> wasmtime::Result<bool> {
        Ok(self.description(&one)?.identity()? == self.description(&other)?.identity()?)
    }

    async fn metadata_hash(&mut self, fd: Resource<Descriptor>) -> FsResult<MetadataHashValue> {
        let opened = self.description(&fd)?;
        blocking(move || opened.identity().map(hash)).await
    }

    async fn metadata_hash_at(
        &mut self,
        fd: Resource<Descriptor>,
        flags: PathFlags,
        path: String,
    ) -> FsResult<MetadataHashValue> {
        let base = self.directory(&fd)?;
        Ok(hash(base.run_at(path, move |base, path| base.stat_at(path, follows(flags))).await?.1))
    }
}

fn flag_if(set: bool, flag: DescriptorFlags) -> DescriptorFlags {
    if set { flag } else { DescriptorFlags::empty() }
}

fn follows(flags: PathFlags) -> bool {
    flags.contains(PathFlags::SYMLINK_FOLLOW)
}

pub(super) fn hash(identity: FileId) -> MetadataHashValue {
    let (lower, upper) = operations::guest_file_id(identity);
    MetadataHashValue { lower, upper }
}

pub(super) fn times(accessed: NewTimestamp, modified: NewTimestamp) -> Result<NewTimes> {
    let time = |timestamp| match timestamp {
        NewTimestamp::NoChange => Ok(None),
        NewTimestamp::Now => Ok(Some(SystemTime::now())),
        NewTimestamp::Timestamp(time) => {
            let since = Duration::from_secs(time.seconds)
                .checked_add(Duration::from_nanos(time.nanoseconds.into()))
                .and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since));
            since.map(Some).ok_or(ErrorCode::Overflow)
        }
    };
    Ok((time(accessed)?, time(modified)?))
}

/// A directory stream and its current batch of entries.
struct Listing {
    /// `None` while a batch is being fetched, and at the end.
    names: Option<DirStream>,
    fetched: vec::IntoIter<(String, DescriptorType)>,
    _permit: OpenPermit,
}

impl HostDirectoryEntryStream for Files<'_> {
    async fn read_directory_entry(
        &mut self,
        stream: Resource<DirectoryEntryStream>,
    ) -> FsResult<Option<DirectoryEntry>> {
        let listing = self.table.get_mut(&retag::<_, Listing>(&stream))?;
        let entry = |(name, type_)| DirectoryEntry { type_, name };
        if let Some(next) = listing.fetched.next() {
            return Ok(Some(entry(next)));
        }
        let Some(mut names) = listing.names.take() else { return Ok(None) };
        let (names, fetched) = blocking(move || {
            let fetched = names.next_batch()?;
            Ok((names, fetched))
        })
        .await?;
        if !fetched.is_empty() {
            listing.names = Some(names);
        }
        listing.fetched = fetched.into_iter();
        Ok(listing.fetched.next().map(entry))
    }

    fn drop(&mut self, stream: Resource<DirectoryEntryStream>) -> wasmtime::Result<()> {
        self.table.delete(retag_owned::<_, Listing>(&stream))?;
        Ok(())
    }
}
