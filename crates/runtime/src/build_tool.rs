//! Runs a command component for `coracle build`, outside any pod. It sees only the directories that it is given, and
//! has no network or environment. Its compiled code is the same as a node's, so they can share a code cache.

use std::future::ready;
use std::path::Path;

use coracle_images::{Digest, Store as Images};
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, ResourceTable, ResourceType};
use wasmtime::{Engine, Store};
use wasmtime_wasi::p2::bindings::Command;
use wasmtime_wasi::{FsPerms, I32Exit, WasiCtx, WasiCtxView, WasiView};

use crate::code::in_thread;
use crate::engine;
use crate::program::{Code, ProgramError};

/// The packages of WASI 0.2 that a tool can use. It traps if it calls another import.
const PACKAGES: [&str; 6] =
    ["wasi:cli/", "wasi:clocks/", "wasi:filesystem/", "wasi:io/", "wasi:random/", "wasi:sockets/"];

/// A build tool failed to load, or trapped.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BuildToolError(String);

impl From<wasmtime::Error> for BuildToolError {
    fn from(error: wasmtime::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

/// A compiled component that exports `wasi:cli/run`.
pub struct BuildTool(Component);

impl BuildTool {
    /// Compiles a trusted component, unless its code is in the cache of `images`.
    ///
    /// # Errors
    /// If `wasm` is not a valid component.
    pub async fn load(images: Images, wasm: Vec<u8>) -> Result<Self, BuildToolError> {
        blocking(move || {
            let engine = Engine::new(&engine::compile_config())?;
            let (digest, target) = (Digest::of(&wasm), engine::target(&engine));
            let code = match images.code_cache().get(&digest, &target) {
                Some(code) => code,
                None => {
                    let code = engine::compile(&engine, &wasm)?;
                    if let Err(error) = images.code_cache().put(&digest, &target, &code) {
                        tracing::warn!(%error, "failed to cache compiled code");
                    }
                    code
                }
            };
            match Code::from_bytes(&engine, &code)? {
                Code::Component(component) => Ok(Self(component)),
                Code::Module(_) => Err(wasmtime::Error::msg("expected a component")),
            }
        })
        .await
    }

    /// Runs the tool with a read-only `root`, writable `mounts`, and this process's stderr. Returns whether it succeeded.
    /// Runs must not overlap, because ending or canceling one interrupts all.
    ///
    /// # Errors
    /// If a directory cannot be opened, or the tool traps.
    pub async fn run(
        &self,
        arguments: &[&str],
        root: &Path,
        mounts: &[(&str, &Path)],
    ) -> Result<bool, BuildToolError> {
        let mut wasi = WasiCtx::builder();
        wasi.allow_blocking_current_thread(true).args(arguments).inherit_stderr();
        wasi.preopened_dir(root, "/", FsPerms::ReadOnly)?;
        for (guest, host) in mounts {
            wasi.preopened_dir(host, guest, FsPerms::ReadWrite)?;
        }
        let mut store =
            Store::new(self.0.engine(), State { wasi: wasi.build(), table: ResourceTable::new() });
        store.set_epoch_deadline(1);
        let _interrupt = InterruptOnDrop(self.0.engine());
        let (component, runtime) = (self.0.clone(), tokio::runtime::Handle::current());
        blocking(move || runtime.block_on(call(store, &component))).await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> wasmtime::Result<T> + Send + 'static,
) -> Result<T, BuildToolError> {
    let result = in_thread(move || Ok(work())).await;
    Ok(result.map_err(|error: ProgramError| BuildToolError(error.to_string()))??)
}

async fn call(mut store: Store<State>, component: &Component) -> wasmtime::Result<bool> {
    let command = Command::instantiate_async(&mut store, component, &linker(component)?).await?;
    match command.wasi_cli_run().call_run(&mut store).await {
        Ok(result) => Ok(result.is_ok()),
        Err(error) => error.downcast_ref::<I32Exit>().map(|exit| exit.0 == 0).ok_or(error),
    }
}

/// wasmtime's `define_unknown_imports_as_traps` would also replace WASI interfaces of another patch version.
fn linker(component: &Component) -> wasmtime::Result<Linker<State>> {
    let (engine, ty) = (component.engine(), component.component_type());
    let (mut linker, mut resources) = (Linker::new(engine), Vec::new());
    wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;
    for (import, item) in ty.imports(engine) {
        let ComponentItem::ComponentInstance(interface) = item.ty else { continue };
        let is_defined = import.contains("@0.2.")
            && !import.contains("-rc-")
            && PACKAGES.iter().any(|it| import.starts_with(it));
        for (name, item) in interface.exports(engine) {
            let fail = || Err(wasmtime::Error::msg("this interface is not available during the build"));
            match item.ty {
                // A resource is defined only in the first interface that has it.
                ComponentItem::Resource(resource) if !resources.contains(&resource) => {
                    resources.push(resource);
                    if !is_defined {
                        linker.instance(import)?.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))?;
                    }
                }
                _ if is_defined => {}
                ComponentItem::ComponentFunc(function) if function.async_() => {
                    linker
                        .instance(import)?
                        .func_new_concurrent(name, move |_, _, _, _| Box::pin(ready(fail())))?;
                }
                ComponentItem::ComponentFunc(_) => {
                    linker.instance(import)?.func_new(name, move |_, _, _, _| fail())?
                }
                _ => {}
            }
        }
    }
    Ok(linker)
}

struct State {
    wasi: WasiCtx,
    table: ResourceTable,
}

impl WasiView for State {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

struct InterruptOnDrop<'a>(&'a Engine);

impl Drop for InterruptOnDrop<'_> {
    fn drop(&mut self) {
        self.0.increment_epoch();
    }
}
