//! Serves a worker's requests. Each must concern one of its pods.
//!
//! Any other request fails. It is not a violation, because the pod may just have been deleted.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use coracle_containers::error::with_causes;
use coracle_engine::code::{CodeLoader, CodeSource as _};
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::Digest;
use coracle_keyvalue_protocol::PATH_PREFIX;
use coracle_util::ipc::Channel;
use coracle_wasi::log::{LocalLogFiles, LogFiles as _};
use serde::Serialize;
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;

use crate::process::{PodEntry, WorkerProcess};
use crate::protocol::{KEY_VALUE_BYTES_MAX, MESSAGE_BYTES_MAX, NODE_CALLS_MAX, NodeCall};
use crate::shared_code::SharedCode;
use crate::supervisor::Supervisor;

const DENIED: &str = "the request does not concern a pod of this worker";

struct Services {
    supervisor: Arc<Supervisor>,
    process: Arc<WorkerProcess>,
    /// Bounds the memory of request and response bodies.
    key_value_calls: Semaphore,
    /// Leaves the threads that read files to other workers too.
    reading: Semaphore,
    /// The same for logs, which must not wait for a large module to be read.
    log_calls: Semaphore,
}

/// Serves the worker's calls until it closes `channel`. Returns an error if the worker violates the protocol.
pub(crate) async fn serve(
    supervisor: Arc<Supervisor>,
    process: Arc<WorkerProcess>,
    channel: Channel,
) -> io::Result<()> {
    let services = Services {
        supervisor,
        process,
        key_value_calls: Semaphore::new(NODE_CALLS_MAX / 4),
        reading: Semaphore::new(1),
        log_calls: Semaphore::new(1),
    };
    channel.serve(NODE_CALLS_MAX, &|call| Box::pin(services.handle(call))).await
}

impl Services {
    async fn handle(&self, call: Channel) -> io::Result<()> {
        let (request, _) = call.receive(MESSAGE_BYTES_MAX).await?;
        match request {
            NodeCall::Code(module) => match call.unless_closed(self.code(module)).await? {
                Ok(code) => reply(&call, Ok(code.info), &[code.file.as_fd()]).await,
                Err(error) => reply::<()>(&call, Err(error), &[]).await,
            },
            NodeCall::InstanceBytes(module) => reply(&call, self.instance_bytes(module).await, &[]).await,
            NodeCall::OpenLog(path) => match self.on_log(&path, |path| LocalLogFiles.open(path)).await {
                Ok(file) => reply(&call, Ok(()), &[file.as_fd()]).await,
                Err(error) => reply::<()>(&call, Err(error), &[]).await,
            },
            NodeCall::RotateLog(path) => {
                reply(&call, self.on_log(&path, |path| LocalLogFiles.rotate(path)).await, &[]).await
            }
            NodeCall::Certificates => {
                let _permit = self.reading.acquire().await;
                reply(&call, Ok(tokio::task::spawn_blocking(system_certificates).await?), &[]).await
            }
            NodeCall::KeyValue(path) => {
                let _permit = self.key_value_calls.acquire().await;
                let (body, _) = call.receive(KEY_VALUE_BYTES_MAX + MESSAGE_BYTES_MAX).await?;
                reply(&call, call.unless_closed(self.post(&path, body)).await?, &[]).await
            }
        }
    }

    fn loader(&self, module: &Digest) -> Result<CodeLoader, String> {
        let pod = self.process.pods().into_iter().find(|pod| pod.has_module(module));
        Ok(pod.ok_or(DENIED)?.parts.code.clone())
    }

    async fn code(&self, module: Digest) -> Result<Arc<SharedCode>, String> {
        let load = self.supervisor.load_code(self.loader(&module)?, module);
        let code = load.await.map_err(|error| with_causes(&*error))?;
        code.charge_to(&self.process, module)?;
        Ok(code)
    }

    async fn instance_bytes(&self, module: Digest) -> Result<u64, String> {
        let _permit = self.reading.acquire().await;
        self.loader(&module)?.instance_bytes(module).await.map_err(|error| with_causes(&error))
    }

    async fn on_log<T: Send + 'static>(
        &self,
        requested: &Path,
        operation: fn(&Path) -> io::Result<T>,
    ) -> Result<T, String> {
        let containers = self.process.containers().into_iter();
        let path = containers
            .filter_map(|container| container.log_path.clone())
            .find(|path| path == requested)
            .ok_or(DENIED)?;
        let _permit = self.log_calls.acquire().await;
        let result = tokio::task::spawn_blocking(move || operation(&path)).await;
        result.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    async fn post(&self, path: &str, body: ByteBuf) -> Result<(u16, ByteBuf), String> {
        let transport = self.process.pods().iter().find_map(|pod| transport_for(pod, path)).ok_or(DENIED)?;
        let (status, body) =
            transport.post(path, body.into_vec().into()).await.map_err(|error| error.to_string())?;
        Ok((status.as_u16(), ByteBuf::from(body)))
    }
}

/// The node's transport, if `path` is that of the pod's key-value stores.
fn transport_for(pod: &PodEntry, path: &str) -> Option<Arc<dyn Transport>> {
    let metadata = pod.parts.config.metadata.as_ref()?;
    let is_own =
        path.strip_prefix(PATH_PREFIX)?.split('/').eq([&metadata.namespace, &metadata.name, &metadata.uid]);
    pod.parts.cluster.clone().filter(|_| is_own)
}

fn system_certificates() -> String {
    let certificates = rustls_native_certs::load_native_certs().certs;
    certificates.iter().map(|der| pem::encode(&pem::Pem::new("CERTIFICATE", der.to_vec()))).collect()
}

async fn reply<T: Serialize>(
    call: &Channel,
    result: Result<T, String>,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    call.send(&result, descriptors).await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coracle_cri::runtime::v1::{PodSandboxConfig, PodSandboxMetadata};
    use http::StatusCode;

    use super::*;
    use crate::process::ContainerEntry;
    use coracle_containers::backend::PodParts;
    use coracle_engine::code::Compilations;

    #[derive(Debug)]
    struct Echo;

    #[async_trait::async_trait]
    impl Transport for Echo {
        async fn post(&self, _: &str, body: Bytes) -> io::Result<(StatusCode, Bytes)> {
            Ok((StatusCode::OK, body))
        }
    }

    // Threat model: Worker requests
    #[tokio::test]
    async fn requests_must_concern_a_current_pod() {
        let process = WorkerProcess::new("a", Channel::pair().unwrap().0);
        let metadata =
            PodSandboxMetadata { namespace: "a".into(), name: "web".into(), uid: "1".into(), attempt: 0 };
        let pod = process.add_pod(Arc::new(PodParts {
            config: PodSandboxConfig { metadata: Some(metadata), ..Default::default() },
            account: Arc::default(),
            code: Compilations::shared().unwrap().loader(&coracle_images::Store::open(None).unwrap(), "a"),
            cluster: Some(Arc::new(Echo)),
            on_volumes_lost: Box::new(|| {}),
        }));
        let container =
            Arc::new(ContainerEntry { log_path: Some("/logs/a".into()), cpu: Default::default() });
        pod.add_container(&container);
        pod.modules.lock().insert(Digest::of(b"own"));
        let supervisor = Supervisor::shared().unwrap();
        let services = Services {
            supervisor,
            process,
            key_value_calls: Semaphore::new(1),
            reading: Semaphore::new(1),
            log_calls: Semaphore::new(1),
        };
        let allowed = async |module: &str, log: &str, store: &str| {
            [
                services.loader(&Digest::of(module.as_bytes())).is_ok(),
                services.on_log(Path::new(log), |_| Ok(())).await.is_ok(),
                services.post(&format!("{PATH_PREFIX}{store}"), ByteBuf::new()).await.is_ok(),
            ]
        };
        assert_eq!(allowed("own", "/logs/a", "a/web/1").await, [true; 3]);
        assert_eq!(allowed("other", "/logs/b", "b/web/1").await, [false; 3]);
        assert_eq!(allowed("", "/logs/a/../b", "a/web/1/../../../b/web/1").await, [false; 3]);
        let thread = services.on_log(Path::new("/logs/a"), |_| Ok(std::thread::current().id())).await;
        assert_ne!(thread.unwrap(), std::thread::current().id(), "log files must not block the runtime");
        drop(pod);
        assert_eq!(allowed("own", "/logs/a", "a/web/1").await, [false; 3]);
    }
}
