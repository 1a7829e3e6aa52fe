//! The standard streams of WASI 0.3. wasmtime's own go through `AsyncWrite`, which cannot order writes to a file.

use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, Resource, StreamReader};
use wasmtime_wasi::cli::{WasiCliCtxView, WasiCliView};
use wasmtime_wasi::p2::bindings::cli::{stderr::Host as _, stdin::Host as _, stdout::Host as _};
use wasmtime_wasi::p2::{DynOutputStream, StreamError};
use wasmtime_wasi::p3::bindings::cli::types::ErrorCode;

use super::streams::{read_bytes, write_bytes};

type Open = fn(&mut WasiCliCtxView<'_>) -> wasmtime::Result<Resource<DynOutputStream>>;

pub(super) fn add_to_linker<T: WasiCliView + 'static>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    linker.instance("wasi:cli/stdin@0.3.0")?.func_wrap(
        "read-via-stream",
        |mut store: StoreContextMut<'_, T>, ()| {
            let mut cli = store.data_mut().cli();
            let stream = cli.get_stdin()?;
            let stream = cli.table.delete(stream)?;
            Ok((read_bytes(store, Ok(stream), error_code)?,))
        },
    )?;
    let outputs: [(&str, Open); 2] = [("stdout", |cli| cli.get_stdout()), ("stderr", |cli| cli.get_stderr())];
    for (name, open) in outputs {
        linker.instance(&format!("wasi:cli/{name}@0.3.0"))?.func_wrap(
            "write-via-stream",
            move |mut store: StoreContextMut<'_, T>, (data,): (StreamReader<u8>,)| {
                let mut cli = store.data_mut().cli();
                let stream = open(&mut cli)?;
                let stream = cli.table.delete(stream)?;
                Ok((write_bytes(store, data, Ok(stream), error_code)?,))
            },
        )?;
    }
    Ok(())
}

fn error_code(error: StreamError) -> ErrorCode {
    if matches!(error, StreamError::Closed) { ErrorCode::Pipe } else { ErrorCode::Io }
}
