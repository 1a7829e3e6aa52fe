//! The host's files and network, in the form that a fake container provides them to blob stores.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::{fs, io};

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use crate::HttpBody;
use crate::files::{File, FileNames, Files, Metadata};

/// Sends a plain HTTP request on a new connection.
pub(crate) async fn send(request: Request<HttpBody>) -> io::Result<Response<HttpBody>> {
    let client = Client::builder(TokioExecutor::new()).build_http::<HttpBody>();
    let response = client.request(request).await.map_err(io::Error::other)?;
    Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
}

/// A host directory as the root. Every directory in it counts as a mount point, and nothing is synchronized.
pub(crate) struct HostFiles(pub(crate) PathBuf);

impl HostFiles {
    fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }
}

impl Files for HostFiles {
    fn is_mount_point(&self, path: &str) -> bool {
        self.path(path).is_dir()
    }

    fn metadata(&self, path: &str) -> io::Result<Metadata> {
        let found = fs::metadata(self.path(path))?;
        Ok(Metadata { is_directory: found.is_dir(), size: found.len(), modified: found.mtime() as u64 })
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(HostFile(fs::File::open(self.path(path))?)))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(HostFile(fs::File::create_new(self.path(path))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path))
    }

    fn list(&self, path: &str) -> io::Result<FileNames> {
        let entries = fs::read_dir(self.path(path))?;
        Ok(Box::new(entries.map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))))
    }

    fn create_directory(&self, path: &str) -> io::Result<()> {
        fs::create_dir(self.path(path))
    }

    fn remove_directory(&self, path: &str) -> io::Result<()> {
        fs::remove_dir(self.path(path))
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        self.metadata(path).map(drop)
    }
}

struct HostFile(fs::File);

impl File for HostFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
