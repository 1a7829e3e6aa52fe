//! A container for tests, which uses the host's loopback network and a temporary directory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_pki::Pki;
use coracle_util::budget::Budget;
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::files::Files;
use crate::{Container, HttpBody, blobstore, config, keyvalue};

pub(crate) struct FakeContainer {
    root: TempDir,
    budget: Budget,
    /// The only CA that it trusts.
    pub(crate) ca: Pki,
    /// While set, jobs are throttled, and cancel the token to report that.
    pub(crate) throttled: Mutex<Option<CancellationToken>>,
    /// The latest line of the log.
    pub(crate) last_line: watch::Sender<String>,
}

impl FakeContainer {
    pub(crate) fn new(runtime_config: &str) -> Arc<Self> {
        let ca = Pki::load_or_create(None).unwrap();
        let container = Self {
            root: tempfile::tempdir().unwrap(),
            budget: Budget::default(),
            ca,
            throttled: Mutex::default(),
            last_line: watch::Sender::default(),
        };
        std::fs::write(container.host_path(config::PATH), runtime_config).unwrap();
        Arc::new(container)
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    fn host_path(&self, path: &str) -> PathBuf {
        self.root().join(path.trim_start_matches('/'))
    }
}

impl Container for FakeContainer {
    fn budget(&self) -> &Budget {
        &self.budget
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move { Ok(Box::new(tokio::net::TcpStream::connect((host, port)).await?) as _) })
    }

    fn tls_config(&self) -> BoxFuture<'_, io::Result<Arc<ClientConfig>>> {
        Box::pin(async move { Ok(Arc::new(coracle_pki::tls::client(None, self.ca.ca_pem()).unwrap())) })
    }

    fn send(&self, request: http::Request<HttpBody>) -> BoxFuture<'_, io::Result<http::Response<HttpBody>>> {
        Box::pin(blobstore::testing::send(request))
    }

    fn files(&self) -> io::Result<Arc<dyn Files>> {
        Ok(Arc::new(blobstore::testing::HostFiles(self.root().to_path_buf())))
    }

    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::task::spawn_blocking(job).await.unwrap();
        })
    }

    fn throttle_job(&self) -> bool {
        self.throttled.lock().as_ref().inspect(|token| token.cancel()).is_some()
    }

    fn run_task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }

    fn log(&self, line: String) {
        self.last_line.send_replace(line);
    }

    fn logger(&self) -> Option<&coracle_telemetry::Logger> {
        None
    }

    fn read_file<'a>(&'a self, path: &'a str, _: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        Box::pin(async move { std::fs::read(self.host_path(path)).map(Some) })
    }

    fn private_file(&self, path: &str) -> io::Result<crate::files::PrivateFile> {
        let path = self.host_path(path);
        let directory = File::open(path.parent().unwrap())
            .map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))?;
        Ok(crate::files::PrivateFile { path, directory, quota: Default::default() })
    }

    fn open_directory_store<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn keyvalue::Store>, keyvalue::Error>> {
        Box::pin(async move { Err(keyvalue::Error::NoSuchStore) })
    }

    fn open_cluster_store(&self, _: &str) -> Result<Arc<dyn keyvalue::Store>, keyvalue::Error> {
        Err(keyvalue::Error::NoSuchStore)
    }
}
