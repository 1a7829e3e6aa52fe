//! Converts the core modules that Spin's SDKs build for `wasm32-wasip1` to components, as `spin registry push` does.

use bytes::Bytes;
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as ADAPTER_NAME, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as ADAPTER,
};
use wasmparser::{Parser, Payload};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

/// The prefixes of the names under which modules export a handler.
const HANDLER_PREFIXES: [&str; 6] = [
    "wasi:http/incoming-handler@",
    "fermyon:spin/inbound-http#",
    UNTYPED_HANDLER,
    "handle-cron-event",
    "handle-message",
    "[async-lift]handle-message",
];
/// The handler of a module that does not describe its own types.
const UNTYPED_HANDLER: &str = "handle-http-request";

/// Wraps a core module that exports a handler. Any other source is returned unchanged, so that the runtime
/// explains why it cannot serve.
pub(super) fn componentize(source: Bytes) -> Result<Bytes, String> {
    let is_exported = |prefix: &&str| Parser::is_core_wasm(&source) && exports(&source, prefix);
    let Some(handler) = HANDLER_PREFIXES.into_iter().find(is_exported) else { return Ok(source) };
    let encode = || {
        let mut module = Vec::from(source);
        if handler == UNTYPED_HANDLER {
            let mut resolve = Resolve::default();
            let package = resolve.push_str("spin1.wit", include_str!("../../wit/spin1.wit"))?;
            let world = resolve.select_world(&[package], None)?;
            embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)?;
        }
        ComponentEncoder::default().validate(true).module(&module)?.adapter(ADAPTER_NAME, ADAPTER)?.encode()
    };
    encode().map(Bytes::from).map_err(|error| format!("{error:#}"))
}

fn exports(module: &[u8], prefix: &str) -> bool {
    Parser::new(0).parse_all(module).map_while(Result::ok).any(|payload| match payload {
        Payload::ExportSection(exports) => {
            exports.into_iter().map_while(Result::ok).any(|export| export.name.starts_with(prefix))
        }
        _ => false,
    })
}
