//! A container's file system as host capabilities see it: with the guest's permissions, quotas and open file limit.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use coracle_host_interfaces::files::{File, FileNames, Files, Metadata};
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorFlags, DescriptorType, ErrorCode, OpenFlags};

use super::{ContainerFs, DirStream, FileDescription, OpenFile, OpenPermit};

impl Files for ContainerFs {
    fn is_mount_point(&self, path: &str) -> bool {
        self.0.mounts.contains(path)
    }

    fn metadata(&self, path: &str) -> io::Result<Metadata> {
        let (stat, _) = self.root_directory().stat_at(relative(path), true).map_err(to_io)?;
        Ok(Metadata {
            is_directory: stat.type_ == DescriptorType::Directory,
            size: stat.size,
            modified: stat.data_modification_timestamp.map_or(0, |time| time.seconds),
        })
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn File>> {
        open_file(self, path, OpenFlags::empty(), DescriptorFlags::READ)
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn File>> {
        open_file(self, path, OpenFlags::CREATE | OpenFlags::EXCLUSIVE, DescriptorFlags::WRITE)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let root = self.root_directory();
        root.rename(relative(from), &root, relative(to)).map_err(to_io)
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        self.root_directory().remove_file(relative(path)).map_err(to_io)
    }

    fn list(&self, path: &str) -> io::Result<FileNames> {
        let (opened, _permit) = open(self, path, OpenFlags::DIRECTORY, DescriptorFlags::READ)?;
        let FileDescription::Directory(directory) = opened else {
            return Err(ErrorKind::NotADirectory.into());
        };
        Ok(Box::new(Names { entries: directory.list().map_err(to_io)?, batch: VecDeque::new(), _permit }))
    }

    fn create_directory(&self, path: &str) -> io::Result<()> {
        self.root_directory().create_directory(relative(path)).map_err(to_io)
    }

    fn remove_directory(&self, path: &str) -> io::Result<()> {
        self.root_directory().remove_directory(relative(path)).map_err(to_io)
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        // This takes no permit, so that the open file limit cannot fail a change that is already visible.
        let opened =
            self.root_directory().open(relative(path), true, OpenFlags::DIRECTORY, DescriptorFlags::READ);
        opened.and_then(|directory| directory.sync()).map_err(to_io)
    }
}

struct RegularFile {
    file: OpenFile,
    _permit: OpenPermit,
}

impl File for RegularFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.stat().map_err(to_io)?.size)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read(buffer, offset).map_err(to_io)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write(bytes, Some(offset)).map_err(to_io)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync().map_err(to_io)
    }
}

/// The names of a directory's regular files.
struct Names {
    entries: DirStream,
    batch: VecDeque<(String, DescriptorType)>,
    _permit: OpenPermit,
}

impl Iterator for Names {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if self.batch.is_empty() {
                match self.entries.next_batch() {
                    Ok(batch) => self.batch = batch.into(),
                    Err(code) => return Some(Err(to_io(code))),
                }
            }
            if let (name, DescriptorType::RegularFile) = self.batch.pop_front()? {
                return Some(Ok(name));
            }
        }
    }
}

fn open_file(
    root: &ContainerFs,
    path: &str,
    how: OpenFlags,
    access: DescriptorFlags,
) -> io::Result<Box<dyn File>> {
    match open(root, path, how, access)? {
        (FileDescription::File { file, .. }, _permit) if file.kind() == DescriptorType::RegularFile => {
            Ok(Box::new(RegularFile { file, _permit }))
        }
        _ => Err(io::Error::other("not a regular file")),
    }
}

fn open(
    root: &ContainerFs,
    path: &str,
    how: OpenFlags,
    access: DescriptorFlags,
) -> io::Result<(FileDescription, OpenPermit)> {
    let permit = root.open_file_permit().ok_or_else(|| io::Error::other("too many open files"))?;
    Ok((root.root_directory().open(relative(path), true, how, access).map_err(to_io)?, permit))
}

fn relative(path: &str) -> &str {
    match path.trim_start_matches('/') {
        "" => ".",
        path => path,
    }
}

fn to_io(code: ErrorCode) -> io::Error {
    let kind = match code {
        ErrorCode::NoEntry => ErrorKind::NotFound,
        ErrorCode::Exist => ErrorKind::AlreadyExists,
        ErrorCode::Access | ErrorCode::NotPermitted => ErrorKind::PermissionDenied,
        ErrorCode::ReadOnly => ErrorKind::ReadOnlyFilesystem,
        ErrorCode::InsufficientSpace | ErrorCode::Quota => ErrorKind::StorageFull,
        code => return io::Error::other(code.name()),
    };
    kind.into()
}
