//! Runs WASI commands as functions from stdin to stdout, with no files, network or environment.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_engine::HostError;
use coracle_engine::code::{CodeSource, Compilations};
use coracle_pod_network::PodNet;
use futures::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::p2::pipe::{MemoryInputPipe, MemoryOutputPipe};

use crate::account::{Account, PodAccount};
use crate::capabilities::ContainerAccess;
use crate::exit::{Exit, KILLED};
use crate::guest::{Capabilities, Guest};
use crate::host::Host;
use crate::http::{HttpClient, OutgoingHttp, TrustStore};
use crate::process::{MAIN_PID, Process, Signals};
use crate::program::{Program, ProgramSource};

/// Maximum size of a result; further writes fail in the guest.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of stderr that are captured.
const STDERR_BYTES_MAX: usize = 4 << 10;

/// Resource limits of one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Wall-clock time limit.
    pub timeout: Duration,
    /// Memory limit in bytes.
    pub memory_bytes: u64,
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum FunctionError {
    /// There is no such image.
    #[error("image {0} not found")]
    NoImage(String),
    /// The image cannot be run as a function.
    #[error("image {image}: {reason}")]
    Program {
        /// The image.
        image: String,
        /// The error message.
        reason: String,
    },
    /// The call exceeded its time limit.
    #[error("the module timed out after {0:?}")]
    TimedOut(Duration),
    /// The function exited with a non-zero code or trapped.
    #[error("the module exited with code {code}: {message}")]
    Failed {
        /// The exit code; 139 for traps.
        code: i32,
        /// Its stderr, or a description of the trap.
        message: String,
    },
}

/// Runs functions. Cheap to clone.
#[derive(Clone)]
pub struct Functions {
    host: Arc<Host>,
    images: coracle_images::Store,
    code: Arc<dyn CodeSource>,
    net: PodNet,
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Functions").finish_non_exhaustive()
    }
}

impl Functions {
    /// Creates a runner for the command images in `images`.
    ///
    /// # Errors
    /// When the process cannot run guests.
    pub fn new(images: coracle_images::Store) -> Result<Self, HostError> {
        let net = PodNet::isolated().map_err(|error| HostError::Engine(error.to_string()))?;
        let code = Arc::new(Compilations::shared()?.loader(&images, ""));
        Ok(Self { host: Host::shared()?, images, code, net })
    }

    /// Calls an image with `input` on stdin. Dropping the future aborts the call.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn call<'a>(
        &'a self,
        image: &'a str,
        input: Bytes,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Bytes, FunctionError>> {
        Box::pin(self.load_and_run(image, input, limits))
    }

    async fn load_and_run(&self, image: &str, input: Bytes, limits: Limits) -> Result<Bytes, FunctionError> {
        let found = self.images.resolve(image).ok_or_else(|| FunctionError::NoImage(image.to_owned()))?;
        let unusable = |reason: String| FunctionError::Program { image: image.to_owned(), reason };
        let program = self
            .host
            .get_or_load_program(&self.code, ProgramSource::new(found.id, ""))
            .await
            .map_err(|e| unusable(e.to_string()))?;
        if program.command.is_none() {
            return Err(unusable("the module is not a WASI command".to_owned()));
        }
        let work = run(self.host.clone(), program, self.net.clone(), input, limits);
        let running = AbortOnDropHandle::new(
            self.host.guest_runtime().spawn(tokio::time::timeout(limits.timeout, work)),
        );
        match running.await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(FunctionError::TimedOut(limits.timeout)),
            Err(error) => Err(unusable(error.to_string())),
        }
    }
}

async fn run(
    host: Arc<Host>,
    program: Arc<Program>,
    net: PodNet,
    input: Bytes,
    limits: Limits,
) -> Result<Bytes, FunctionError> {
    let output = MemoryOutputPipe::new(RESULT_BYTES_MAX);
    let stderr = MemoryOutputPipe::new(STDERR_BYTES_MAX);
    let mut wasi = WasiCtxBuilder::new();
    wasi.stdin(MemoryInputPipe::new(input)).stdout(output.clone()).stderr(stderr.clone());
    let capabilities = capabilities(&host, net, limits.memory_bytes);
    let process = Arc::clone(&capabilities.process);
    let mut store = Guest::new_store(&program.engine, program.overhead, wasi.build(), capabilities)
        .map_err(|error| FunctionError::Failed { code: KILLED, message: error.to_string() })?;
    let Some(command) = &program.command else { return Ok(Bytes::new()) };
    let called = command.run(&mut store, Vec::new());
    let exit = Exit::from_result(process.account.cpu().run(host.scheduler(), &process.cpu, called).await);
    if exit.code == 0 {
        return Ok(output.contents());
    }
    let stderr_text = String::from_utf8_lossy(&stderr.contents()).trim().to_owned();
    let message = match (store.data().memory_limiter().was_denied_memory(), stderr_text.is_empty()) {
        (true, _) => format!("memory limit of {} bytes exceeded", limits.memory_bytes),
        (false, true) => exit.message,
        (false, false) => stderr_text,
    };
    Err(FunctionError::Failed { code: exit.code, message })
}

/// The capabilities of a guest outside any pod, without files. `memory_bytes` is its limit, or 0 for none.
pub(crate) fn capabilities(host: &Host, net: PodNet, memory_bytes: u64) -> Capabilities {
    let account = Arc::new(Account::new(memory_bytes, Arc::new(PodAccount::unlimited("", host.account()))));
    let process = Process::new(MAIN_PID, 0, Vec::new(), Signals::default(), Arc::clone(&account));
    let http_client = HttpClient::new(net.clone(), TrustStore::new(None, &[]), Arc::clone(&account));
    let outgoing = OutgoingHttp { client: Arc::clone(&http_client), spin: None, tracer: None };
    let access = ContainerAccess {
        account: Arc::clone(&account),
        http_client,
        files: None,
        console: None,
        logger: None,
        cluster: None,
    };
    Capabilities {
        files: None,
        net,
        outgoing,
        context: coracle_host_interfaces::Context::new(Arc::new(access)),
        grants: Arc::default(),
        stores_dropped_blobs: false,
        process,
        spawner: None,
    }
}
