//! The exports through which a component can handle HTTP requests.

use wasmtime::Store;
use wasmtime::component::{ComponentExportIndex, InstancePre, Resource, TypedFunc};
use wasmtime_wasi_http::handler::Proxy;
use wasmtime_wasi_http::p2::bindings::http::types::{IncomingRequest, ResponseOutparam};
use wasmtime_wasi_http::p3::bindings::ServicePre;

use crate::guest::Guest;
use crate::http::spin1;

/// The handlers that precede WASI 0.2.
pub(crate) const OLDER_EXPORTS: [&str; 3] = [CANDIDATE, SPIN1_INTERFACE, SPIN1_FUNCTION];
const CANDIDATE: &str = "wasi:http/incoming-handler@0.2.0-rc-2023-10-18";
const SPIN1_INTERFACE: &str = "fermyon:spin/inbound-http";
/// The export of a Spin 1 module that Coracle, rather than Spin, has converted to a component.
const SPIN1_FUNCTION: &str = "handle-http-request";

/// The handler of a linked component.
#[derive(Clone)]
pub(crate) enum HandlerExport {
    P3(ServicePre<Guest>),
    /// WASI 0.2 or its release candidate.
    P2(InstancePre<Guest>, ComponentExportIndex),
    Spin1(InstancePre<Guest>, ComponentExportIndex),
}

/// The handler of an instance.
pub(crate) enum HandlerFunction {
    P3(Proxy),
    P2(TypedFunc<(Resource<IncomingRequest>, Resource<ResponseOutparam>), ()>),
    Spin1(spin1::Function),
}

impl HandlerExport {
    /// Returns the newest handler that precedes WASI 0.3.
    pub(crate) fn find_synchronous(linked: &InstancePre<Guest>) -> Option<Self> {
        let component = linked.component();
        // This also finds compatible versions.
        let export = |name: &str| component.get_export_index(None, name);
        let function = |interface, name: &str| component.get_export_index(Some(&export(interface)?), name);
        let p2 =
            function("wasi:http/incoming-handler@0.2.0", "handle").or_else(|| function(CANDIDATE, "handle"));
        if let Some(index) = p2 {
            return Some(Self::P2(linked.clone(), index));
        }
        let index = function(SPIN1_INTERFACE, "handle-request").or_else(|| export(SPIN1_FUNCTION))?;
        Some(Self::Spin1(linked.clone(), index))
    }

    pub(crate) fn linked(&self) -> &InstancePre<Guest> {
        match self {
            Self::P3(service) => service.instance_pre(),
            Self::P2(linked, _) | Self::Spin1(linked, _) => linked,
        }
    }

    pub(crate) async fn instantiate(&self, store: &mut Store<Guest>) -> wasmtime::Result<HandlerFunction> {
        Ok(match self {
            Self::P3(service) => HandlerFunction::P3(Proxy::P3(service.instantiate_async(store).await?)),
            Self::P2(linked, index) => HandlerFunction::P2(
                linked.instantiate_async(&mut *store).await?.get_typed_func(store, index)?,
            ),
            Self::Spin1(linked, index) => HandlerFunction::Spin1(
                linked.instantiate_async(&mut *store).await?.get_typed_func(store, index)?,
            ),
        })
    }
}
