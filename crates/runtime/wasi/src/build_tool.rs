//! Runs a command component for `coracle build`, outside any pod. It sees only the directories that it is given, and
//! has no network or environment. Its compiled code is the same as a node's, so they can share a code cache.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use coracle_engine::ProgramError;
use coracle_engine::code::{CodeLoader, CodeSource, Compilations};
use coracle_engine::instance_size;
use coracle_engine::native::NativeCode;
use coracle_images::{Digest, Store};
use coracle_pod_network::PodNet;
use futures::future::BoxFuture;
use wasmtime_wasi::{I32Exit, WasiCtx};

use crate::account::{Account, PodAccount};
use crate::capabilities::ContainerAccess;
use crate::exit;
use crate::files::{ContainerFs, Layout, MountPoint, MountSource, Ownership};
use crate::guest::{Capabilities, Guest};
use crate::host::Host;
use crate::http::{HttpClient, OutgoingHttp, TrustStore};
use crate::process::{MAIN_PID, Process, Signals};
use crate::program::{Program, ProgramSource};

/// A build tool failed to load, or trapped.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BuildToolError(String);

/// A compiled component that exports `wasi:cli/run`.
pub struct BuildTool {
    host: Arc<Host>,
    program: Arc<Program>,
}

impl BuildTool {
    /// Compiles a component, unless its code is in the cache of `images`.
    ///
    /// # Errors
    /// If `wasm` is invalid, or has an unsupported import.
    pub fn load(images: Store, wasm: Vec<u8>) -> BoxFuture<'static, Result<Self, BuildToolError>> {
        Box::pin(async move {
            let loader = Compilations::shared().map_err(failed)?.loader(&images, "");
            let host = Host::shared().map_err(failed)?;
            let module = Digest::of(&wasm);
            let code: Arc<dyn CodeSource> = Arc::new(ToolCode { loader, images, wasm });
            let program =
                host.get_or_load_program(&code, ProgramSource::new(module, "")).await.map_err(failed)?;
            Ok(Self { host, program })
        })
    }

    /// Runs the tool with a read-only `root`, writable `mounts`, and this process's stderr. Returns whether it succeeded.
    ///
    /// # Errors
    /// If a directory cannot be opened, or the tool traps.
    pub fn run<'a>(
        &'a self,
        arguments: &'a [&str],
        root: &'a Path,
        mounts: &'a [(&str, &Path)],
    ) -> BoxFuture<'a, Result<bool, BuildToolError>> {
        let Self { host, program } = self;
        Box::pin(async move {
            let command =
                program.command.as_ref().ok_or_else(|| failed("the module is not a WASI command"))?;
            let capabilities = Capabilities {
                files: Some(file_system(root, mounts)?),
                ..capabilities(host, PodNet::isolated().map_err(failed)?)
            };
            let process = Arc::clone(&capabilities.process);
            let wasi = WasiCtx::builder().args(arguments).inherit_stderr().build();
            let mut store =
                Guest::new_store(&program.engine, program.overhead, wasi, capabilities).map_err(failed)?;
            let called = command.run(&mut store, Vec::new());
            match process.account.cpu().run(host.scheduler(), &process.cpu, called).await {
                Err(error) if !error.is::<I32Exit>() => Err(failed(exit::describe(&error))),
                result => Ok(exit::Exit::from_result(result).code == 0),
            }
        })
    }
}

/// Stores the module only if it must be compiled, because storing includes a slow validation. Blocks a guest thread,
/// which a build has no other use for.
struct ToolCode {
    loader: CodeLoader,
    images: Store,
    wasm: Vec<u8>,
}

impl CodeSource for ToolCode {
    fn code(&self, module: Digest) -> BoxFuture<'_, Result<(NativeCode, bool), ProgramError>> {
        Box::pin(async move {
            if let Some(code) = self.loader.cached(module) {
                return Ok((NativeCode::Bytes(code), true));
            }
            self.images
                .load(&self.wasm, "coracle.local/tool:latest")
                .map_err(|error| ProgramError::Interrupted(error.to_string()))?;
            self.loader.code(module).await
        })
    }

    fn instance_bytes(&self, _: Digest) -> BoxFuture<'_, Result<u64, ProgramError>> {
        Box::pin(async move {
            instance_size::estimate(&self.wasm).map_err(|error| ProgramError::Invalid(error.to_string()))
        })
    }
}

/// The capabilities of a guest outside any pod, without a memory limit.
fn capabilities(host: &Host, net: PodNet) -> Capabilities {
    let account = Arc::new(Account::new(0, Arc::new(PodAccount::unlimited("", host.account()))));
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

fn file_system(root: &Path, mounts: &[(&str, &Path)]) -> Result<ContainerFs, BuildToolError> {
    let mount = |(target, path): &(&str, &Path)| {
        let path = path.canonicalize()?;
        let source = if path.is_dir() { MountSource::Directory(path) } else { MountSource::File(path) };
        Ok(MountPoint {
            target: (*target).to_owned(),
            source,
            writable: true,
            ownership: Ownership::default(),
            limit: None,
        })
    };
    let layout = Layout {
        image: Some(root.canonicalize().map_err(failed)?),
        // Never created, since the root is read-only.
        upper_dir: &root.join("upper"),
        bytes_max: u64::MAX,
        quota: Default::default(),
        writable: false,
        builtin: &[],
        ca_bundle: None,
        directories: &[],
        mounts: mounts.iter().map(mount).collect::<std::io::Result<_>>().map_err(failed)?,
        restrictions: Default::default(),
        sysctls: Default::default(),
        sockets: Default::default(),
        volumes: Arc::default(),
        credentials: Default::default(),
        image_owner: (0, 0),
    };
    ContainerFs::new(layout)
        .map_err(|error| failed(format!("failed to mount {}: {}", error.target, error.code)))
}

fn failed(reason: impl Display) -> BuildToolError {
    BuildToolError(reason.to_string())
}
