//! The exports through which a component can handle HTTP requests, and the events of Spin's triggers.

use wasmtime::Store;
use wasmtime::component::{
    ComponentExportIndex, ComponentType, Instance, InstancePre, Lift, Lower, Resource, TypedFunc,
};
use wasmtime_wasi_http::p2::bindings::http::types::{IncomingRequest, ResponseOutparam};
use wasmtime_wasi_http::p3::bindings::{Service, ServicePre};

use crate::guest::Guest;
use crate::http::spin1;

/// The handlers that precede WASI 0.2.
pub(crate) const OLDER_EXPORTS: [&str; 3] = [CANDIDATE, SPIN1_INTERFACE, SPIN1_FUNCTION];
const CANDIDATE: &str = "wasi:http/incoming-handler@0.2.0-rc-2023-10-18";
const SPIN1_INTERFACE: &str = "fermyon:spin/inbound-http";
/// The export of a Spin 1 module that Coracle, rather than Spin, has converted to a component.
const SPIN1_FUNCTION: &str = "handle-http-request";
/// A component exports this interface to have its instances reused. See `docs/concepts/runtime.md`.
const REUSABLE: &str = "coracle:http/reusable@0.1.0";

/// The functions that Spin's MQTT and cron triggers call.
pub(crate) const MQTT_FUNCTION: &str = "handle-message";
pub(crate) const CRON_FUNCTION: &str = "handle-cron-event";

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct MqttMetadata {
    pub(crate) topic: String,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub(crate) struct CronMetadata {
    /// Unix time in seconds.
    pub(crate) timestamp: u64,
}

#[derive(ComponentType, Lift)]
#[component(variant)]
pub(crate) enum EventError {
    #[component(name = "other")]
    Other(String),
}

type EventFunction<Params> = TypedFunc<Params, (Result<(), EventError>,)>;

/// The function that prepares an instance for its first request.
pub(crate) type Initializer = TypedFunc<(), (Result<(), String>,)>;

/// The handler of a linked component.
#[derive(Clone)]
pub(crate) enum HandlerExport {
    P3(ServicePre<Guest>),
    /// WASI 0.2 or its release candidate.
    P2(InstancePre<Guest>, ComponentExportIndex),
    Spin1(InstancePre<Guest>, ComponentExportIndex),
    Mqtt(InstancePre<Guest>, ComponentExportIndex),
    Cron(InstancePre<Guest>, ComponentExportIndex),
}

/// The handler of an instance.
pub(crate) enum HandlerFunction {
    P3(Service),
    P2(TypedFunc<(Resource<IncomingRequest>, Resource<ResponseOutparam>), ()>),
    Spin1(spin1::Function),
    Mqtt(EventFunction<(Vec<u8>, MqttMetadata)>),
    Cron(EventFunction<(CronMetadata,)>),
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
            Self::P2(linked, _) | Self::Spin1(linked, _) | Self::Mqtt(linked, _) | Self::Cron(linked, _) => {
                linked
            }
        }
    }

    /// Whether the component declares that an instance can handle any number of requests.
    pub(crate) fn is_reusable(&self) -> bool {
        self.linked().component().get_export_index(None, REUSABLE).is_some()
    }

    /// The export of the component's [`Initializer`], if it has one.
    pub(crate) fn initializer(&self) -> Option<ComponentExportIndex> {
        let component = self.linked().component();
        component.get_export_index(Some(&component.get_export_index(None, REUSABLE)?), "initialize")
    }

    pub(crate) async fn instantiate(
        &self,
        store: &mut Store<Guest>,
    ) -> wasmtime::Result<(Instance, HandlerFunction)> {
        let instance = self.linked().instantiate_async(&mut *store).await?;
        let function = match self {
            Self::P3(_) => HandlerFunction::P3(Service::new(store, &instance)?),
            Self::P2(_, index) => HandlerFunction::P2(instance.get_typed_func(store, index)?),
            Self::Spin1(_, index) => HandlerFunction::Spin1(instance.get_typed_func(store, index)?),
            Self::Mqtt(_, index) => HandlerFunction::Mqtt(instance.get_typed_func(store, index)?),
            Self::Cron(_, index) => HandlerFunction::Cron(instance.get_typed_func(store, index)?),
        };
        Ok((instance, function))
    }
}
