//! Gives `coracle-host-interfaces` access to a container's files, network and log.

mod directory_store;

use std::io;
use std::sync::Arc;

use coracle_hint::Message;
use coracle_host_interfaces::files::{Files, PrivateFile};
use coracle_host_interfaces::keyvalue::{self, cluster};
use coracle_host_interfaces::{Container, HttpBody};
use coracle_telemetry::Logger;
use coracle_util::budget::Budget;
use coracle_util::io::BoxIo;
use futures::future::BoxFuture;
use rustls::ClientConfig;

use self::directory_store::DirectoryStore;
use crate::account::Account;
use crate::blocking::spawn_blocking;
use crate::files::ContainerFs;
use crate::http::HttpClient;
use crate::log::LogStream;
use crate::stdio::Console;

/// The resources of one container. Functions have only an account and an isolated network.
pub(crate) struct ContainerAccess {
    pub(crate) account: Arc<Account>,
    pub(crate) http_client: Arc<HttpClient>,
    pub(crate) files: Option<ContainerFs>,
    pub(crate) console: Option<Arc<Console>>,
    /// Set if the node exports logs.
    pub(crate) logger: Option<Logger>,
    /// `None` if the node belongs to no cluster, or the pod may not use its stores.
    pub(crate) cluster: Option<cluster::Client>,
}

impl Container for ContainerAccess {
    fn budget(&self) -> &Budget {
        self.account.budget()
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move {
            let stream = self.http_client.connect(host, port).await;
            Ok(Box::new(stream.map_err(|error| io::Error::new(error.io_kind(), error))?) as _)
        })
    }

    fn tls_config(&self) -> BoxFuture<'_, io::Result<Arc<ClientConfig>>> {
        Box::pin(async move {
            let mut config = ClientConfig::clone(&*self.http_client.tls_config().await?);
            config.alpn_protocols.clear();
            Ok(Arc::new(config))
        })
    }

    fn send(&self, request: http::Request<HttpBody>) -> BoxFuture<'_, io::Result<http::Response<HttpBody>>> {
        Box::pin(Arc::clone(&self.http_client).send_for_capability(request))
    }

    fn files(&self) -> io::Result<Arc<dyn Files>> {
        Ok(Arc::new(self.files.clone().ok_or(io::ErrorKind::Unsupported)?))
    }

    fn private_file(&self, path: &str) -> io::Result<PrivateFile> {
        self.files.as_ref().ok_or(io::ErrorKind::Unsupported)?.private_file(path)
    }

    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.account.scope(spawn_blocking(job)).await;
        })
    }

    fn throttle_job(&self) -> bool {
        self.account.cpu().throttle_job()
    }

    fn run_task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.account).run_task(task))
    }

    fn log(&self, line: String) {
        if let Some(console) = &self.console {
            console.write(LogStream::Stderr, &line.into());
        }
    }

    fn logger(&self) -> Option<&Logger> {
        self.logger.as_ref()
    }

    fn read_file<'a>(&'a self, path: &'a str, bytes_max: u64) -> BoxFuture<'a, io::Result<Option<Vec<u8>>>> {
        Box::pin(async move {
            let Some(files) = self.files.clone() else { return Ok(None) };
            let path = path.to_owned();
            match spawn_blocking(move || files.read(&path, bytes_max)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some),
            }
        })
    }

    fn open_directory_store<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn keyvalue::Store>, keyvalue::Error>> {
        Box::pin(async move {
            let files = self.files.clone().ok_or(keyvalue::Error::NoSuchStore)?;
            Ok(Arc::new(DirectoryStore::open(files, self.budget().clone(), path, ContainerFs::bucket).await?)
                as _)
        })
    }

    fn open_default_store<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn keyvalue::Store>, keyvalue::Error>> {
        Box::pin(async move {
            let Some(files) = self.files.clone().filter(ContainerFs::has_node_stores) else {
                return self.open_cluster_store(name);
            };
            Ok(Arc::new(
                DirectoryStore::open(files, self.budget().clone(), name, ContainerFs::node_bucket).await?,
            ) as _)
        })
    }

    fn open_cluster_store(&self, name: &str) -> Result<Arc<dyn keyvalue::Store>, keyvalue::Error> {
        let standalone = || {
            let text = "failed to open the key-value store: the pod has no access to a cluster's stores";
            let hint = "configure a volume or Redis for it in /runtime-config.toml";
            keyvalue::Error::other(Message::new(text).hint(hint))
        };
        self.cluster.as_ref().ok_or_else(standalone)?.open(name)
    }
}
