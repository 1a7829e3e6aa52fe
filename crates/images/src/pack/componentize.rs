//! Converts the core modules that Spin's SDKs build for `wasm32-wasip1` to components, as `spin registry push` does.

use bytes::Bytes;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as ADAPTER_NAME, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as ADAPTER,
};
use wasmparser::{Parser, Payload};
use wit_component::ComponentEncoder;

/// The prefix of the names under which wit-bindgen exports the functions of an HTTP handler.
const HANDLER_PREFIX: &str = "wasi:http/incoming-handler@";

/// Wraps a core module that exports a `wasi:http` handler. Any other source is returned unchanged, so that the runtime
/// explains why it cannot serve.
pub(super) fn componentize(source: Bytes) -> Result<Bytes, String> {
    if !Parser::is_core_wasm(&source) || !exports_handler(&source) {
        return Ok(source);
    }
    let encode = || {
        ComponentEncoder::default().validate(true).module(&source)?.adapter(ADAPTER_NAME, ADAPTER)?.encode()
    };
    encode().map(Bytes::from).map_err(|error| format!("{error:#}"))
}

fn exports_handler(module: &[u8]) -> bool {
    Parser::new(0).parse_all(module).map_while(Result::ok).any(|payload| match payload {
        Payload::ExportSection(exports) => {
            exports.into_iter().map_while(Result::ok).any(|export| export.name.starts_with(HANDLER_PREFIX))
        }
        _ => false,
    })
}
